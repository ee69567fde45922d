{{- define "relet.labels" -}}
app.kubernetes.io/name: relet
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "relet.podDefaults" -}}
automountServiceAccountToken: false
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  seccompProfile: {type: RuntimeDefault}
terminationGracePeriodSeconds: {{ .stopSeconds }}
{{- end -}}

{{/* This template and the next take `Values`, `stopSeconds`, and as `group` the values of `web` or of one group of workers. */}}
{{- define "relet.pod" -}}
{{- $spec := include "relet.podDefaults" . | fromYaml }}
{{- range compact (list .Values.podSpec .group.podSpec) }}
{{- $spec = mergeOverwrite $spec (deepCopy .) }}
{{- end }}
{{- if $spec.containers }}
{{- fail "podSpec cannot replace the containers. Add a sidecar to podSpec.initContainers, with restartPolicy: Always." }}
{{- end }}
{{- omit $spec "volumes" "initContainers" | toYaml }}
volumes:
  - name: tmp
    emptyDir: {}
  - name: run
    emptyDir: {}
  {{- range compact (list .Values.volumes .group.volumes $spec.volumes) }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
initContainers:
  {{- with $spec.initContainers }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  - name: migrate # Migrates the schema while workers keep running. If several pods start, only one migrates.
    args: [migrate]
    {{- include "relet.container" . | nindent 4 }}
{{- end -}}

{{- define "relet.container" -}}
image: {{ .Values.image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: tmp, mountPath: /tmp}
  - {name: run, mountPath: /run/relet}
  {{- range compact (list .Values.volumeMounts .group.volumeMounts) }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
env:
  - name: RELET_URL
    valueFrom:
      secretKeyRef: {name: {{ .Values.secret }}, key: url}
  - {name: RELET_GRACE, value: "{{ .Values.graceSeconds }}s"}
  - {name: RELET_SLOTS, value: "{{ .group.slots | default .Values.worker.slots }}"}
  - {name: FORWARDED_ALLOW_IPS, value: {{ .Values.web.forwardedAllowIps | quote }}}
  {{- with .Values.env }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with .Values.envFrom }}
envFrom: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}
