# KEDA scales the workers to the queue's demand. The API returns the desired number of workers, so the target is 1.
# KEDA needs a token with the viewer role. Add it to the Secret that holds the store's URL:
#     token=$(kubectl exec deploy/relet-web -- relet tokens add keda --role viewer --lasts 365d --quiet)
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
  minReplicaCount: 2
  maxReplicaCount: 10
  cooldownPeriod: 300
  fallback: # Applies while the API is unreachable.
    failureThreshold: 3
    replicas: 2
  triggers:
    - type: metrics-api
      metadata:
        # Replace NAMESPACE by that of Relet's pods. KEDA sends this request from its own namespace.
        url: http://relet-web.NAMESPACE.svc:8700/api/v1/scale?queue=default
        valueLocation: wanted
        targetValue: "1"
        authMode: bearer
      authenticationRef:
        name: relet
