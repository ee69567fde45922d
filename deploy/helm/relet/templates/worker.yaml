{{- $groups := dict "worker" .Values.worker }}
{{- range $name, $own := .Values.workerGroups }}
{{- $_ := set $groups (print "worker-" $name) (mergeOverwrite (deepCopy $.Values.worker) (dict "program" $name) $own) }}
{{- end }}
{{- range $component, $group := $groups }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $.Release.Name }}-{{ $component }}
  labels: {{- include "relet.labels" $ | nindent 4 }}
spec:
  replicas: {{ $group.replicas }}
  selector:
    matchLabels: {{- include "relet.labels" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels: {{- include "relet.labels" $ | nindent 8 }}
        app.kubernetes.io/component: {{ $component }}
      {{- with $group.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- $pod := dict "Values" $.Values "group" $group "stopSeconds" (add $.Values.graceSeconds 45) }}
      {{- include "relet.pod" $pod | nindent 6 }}
      containers:
        - name: worker
          # Runs one worker under a supervisor, which replaces the worker if it hangs.
          args: [up, --only, {{ $group.program }}, --folder, /run/relet/up]
          lifecycle:
            # Drains the worker: running jobs get the grace period to finish, and unfinished jobs are requeued.
            # SIGTERM alone has the same effect if it reaches the supervisor.
            preStop:
              exec: {command: [relet, up, stop, --folder, /run/relet/up]}
          {{- include "relet.container" $pod | nindent 10 }}
          resources: {{- toYaml $group.resources | nindent 12 }}
          startupProbe:
            exec: {command: [relet, up, status, --ready, --folder, /run/relet/up]}
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 60
          readinessProbe:
            exec: {command: [relet, up, status, --ready, --folder, /run/relet/up]}
            periodSeconds: 30
            timeoutSeconds: 10
          livenessProbe: # Checks only the supervisor, which monitors the worker itself.
            exec: {command: [relet, up, status, --folder, /run/relet/up]}
            periodSeconds: 60
            timeoutSeconds: 30
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $.Release.Name }}-{{ $component }}
  labels: {{- include "relet.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "relet.labels" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
{{- end }}
