{{- define "relet.labels" -}}
app.kubernetes.io/name: relet
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{/*
Starts a Deployment, up to its number of replicas. Takes the chart's context as `root`, `name` and `replicas`.

"auto" or null leaves the number to an autoscaler. Removing the field from a running Deployment would reset it to 1,
though, so the current number is repeated until Helm has let go of the field. That is so if the last revision omitted
it, or if server-side apply has passed it to the autoscaler.
*/}}
{{- define "relet.deployment" -}}
{{- $replicas := .replicas }}
{{- $omit := or (kindIs "invalid" $replicas) (kindIs "string" $replicas) }}
{{- if $omit }}
{{- with lookup "apps/v1" "Deployment" .root.Release.Namespace .name }}
{{- $replicas = .spec.replicas }}
{{- $omit = dig "annotations" "relet/replicas" "" .metadata }}
{{- range .metadata.managedFields }}
{{- $owned := dig "fieldsV1" "f:spec" dict . }}
{{- if and (eq .operation "Apply") (hasKey $owned "f:selector") (not (hasKey $owned "f:replicas")) }}
{{- $omit = true }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .name }}
  labels: {{- include "relet.labels" .root | nindent 4 }}
{{- if $omit }}
  annotations: {relet/replicas: omitted}
spec:
{{- else }}
spec:
  replicas: {{ int $replicas }}
{{- end }}
{{- end -}}

{{/*
Takes `root` and `name`, and is a suffix for the containers' names if the running Deployment has a variable twice, as
chart 0.5.0 allowed. Helm's patch would delete both copies, whereas it writes a renamed container whole.
*/}}
{{- define "relet.containerSuffix" -}}
{{- with lookup "apps/v1" "Deployment" .root.Release.Namespace .name }}
{{- $names := list }}
{{- range (first .spec.template.spec.containers).env }}
{{- $names = append $names .name }}
{{- end }}
{{- if ne (len $names) (len (uniq $names)) }}-new{{ end }}
{{- end }}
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

{{/* The remaining templates take `Values`, `stopSeconds`, `suffix`, and as `group` the values of `web` or of one group of workers. */}}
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
  - name: migrate{{ .suffix }} # Migrates the schema while workers keep running. If several pods start, only one migrates.
    args: [migrate]
    {{- include "relet.container" . | nindent 4 }}
{{- end -}}

{{- define "relet.defaultEnv" -}}
- name: RELET_URL
  valueFrom:
    secretKeyRef: {name: {{ quote .Values.secret }}, key: {{ .Values.secretKey | default "url" | quote }}}
- {name: RELET_GRACE, value: "{{ int .Values.graceSeconds }}s"}
{{- with .group.slots | default .Values.worker.slots }}
- {name: RELET_SLOTS, value: "{{ int . }}"}
{{- end }}
{{- if and .group.program (not .group.command) }}
- {name: RELET_UP_MUST_RUN, value: "1"}
{{- end }}
- {name: FORWARDED_ALLOW_IPS, value: {{ .Values.web.forwardedAllowIps | quote }}}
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
resources: {{- toYaml (.group.resources | default dict) | nindent 2 }}
env:
  {{- $overridden := list }}
  {{- range .Values.env }}
  {{- $overridden = append $overridden .name }}
  {{- end }}
  {{- range include "relet.defaultEnv" . | fromYamlArray }}
  {{- if not (has .name $overridden) }}
  {{- toYaml (list .) | nindent 2 }}
  {{- end }}
  {{- end }}
  {{- with .Values.env }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with .Values.envFrom }}
envFrom: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}
