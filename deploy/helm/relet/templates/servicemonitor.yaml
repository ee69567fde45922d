{{- if (.Values.serviceMonitor).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}-web
  labels: {{- merge (dict) .Values.serviceMonitor.labels (include "relet.labels" . | fromYaml) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "relet.labels" . | nindent 6 }}
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      authorization:
        type: Bearer
        credentials:
          name: {{ required "Set serviceMonitor.tokenSecret, because /metrics needs a token." .Values.serviceMonitor.tokenSecret | quote }}
          key: token
{{- end }}
