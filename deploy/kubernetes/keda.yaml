# KEDA scales the workers to the demand. The API returns the desired number of workers, so the target is 1.
#
# First leave the number of workers to KEDA, or each deploy will fail or reset it. With Helm, set `worker.replicas: auto`
# in your values. Without Helm, delete the line `replicas: 2` from your relet.yaml, change nothing else, and run:
#     kubectl apply set-last-applied -f relet.yaml
#
# KEDA needs a token that can read only this estimate. Add it to the Secret that holds the store's URL:
#     token=$(kubectl exec deploy/relet-web -- relet tokens add keda --role viewer --scope health.scale --lasts forever --quiet)
#     kubectl patch secret relet --patch "{\"stringData\": {\"keda-token\": \"$token\"}}"
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: relet
spec:
  secretTargetRef:
    - parameter: token
      name: relet
      key: keda-token
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: relet-worker
spec:
  scaleTargetRef:
    name: relet-worker
  minReplicaCount: 2 # Before you set 0, read "Concurrency and autoscaling" in the guide on production.
  maxReplicaCount: 10
  cooldownPeriod: 300
  fallback: # Applies while the API is unreachable.
    failureThreshold: 3
    replicas: 2
  triggers:
    - type: metrics-api
      metadata:
        # Replace NAMESPACE by that of Relet's pods. KEDA sends this request from its own namespace.
        # If these workers serve only one queue, add it: …/scale?queue=mail
        url: http://relet-web.NAMESPACE.svc:8700/api/v1/scale
        valueLocation: wanted
        targetValue: "1"
        authMode: bearer
      authenticationRef:
        name: relet
