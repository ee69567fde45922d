{{- if and (ne (toString .Values.flowCheck) "false") (not (contains "celery" (join " " .Values.worker.command))) }}
# Before an upgrade, migrates the schema and checks the new code against the unfinished flows. If the check fails, the
# old pods keep running. To read why: kubectl logs job/{{ .Release.Name }}-flow-check
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-flow-check
  labels: {{- include "relet.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{- include "relet.labels" . | nindent 8 }}
        app.kubernetes.io/component: flow-check
      {{- with .Values.worker.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: Never
      {{- $pod := dict "Values" .Values "group" .Values.worker "stopSeconds" 30 "suffix" "" }}
      {{- include "relet.pod" $pod | nindent 6 }}
      containers:
        - name: check
          args: [flows, check, --deploy]
          {{- include "relet.container" $pod | nindent 10 }}
{{- end }}
