{{- /* Templates shared by several manifests. */ -}}

{{- define "quoris.name" -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" .Release.Name) -}}
{{- fail "the release name must start with a letter and contain no dots, because it is part of Service names" -}}
{{- end -}}
{{- if contains .Chart.Name .Release.Name -}}
{{ .Release.Name | trunc 40 | trimSuffix "-" }}
{{- else -}}
{{ printf "%s-%s" .Release.Name .Chart.Name | trunc 40 | trimSuffix "-" }}
{{- end -}}
{{- end -}}

{{- define "quoris.selector" -}}
app.kubernetes.io/name: quoris
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "quoris.labels" -}}
{{ include "quoris.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{- define "quoris.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end -}}

{{- define "quoris.secret" -}}
{{ .Values.auth.existingSecret | default (include "quoris.name" .) }}
{{- end -}}

{{- /* Not empty if the chart defines the ACL user `metrics`. */ -}}
{{- define "quoris.hasMetricsUser" -}}
{{ if or .Values.monitoring.enabled (not .Values.auth.existingSecret) }}true{{ end }}
{{- end -}}

{{- /* Not empty if the controller's pod may delete pods. `--reuse-values` can leave `rbac` undefined. */ -}}
{{- define "quoris.hasRole" -}}
{{ if dig "rbac" "create" true .Values.AsMap }}true{{ end }}
{{- end -}}

{{- /* Tells cluster-cli where the password is mounted. */ -}}
{{- define "quoris.password" -}}
- name: QUORIS_PASSWORD_FILE
  value: /run/secrets/quoris/password
{{- end -}}

{{- /* TLS flags of cluster-cli, as a YAML list. The hook dials 127.0.0.1, which the certificate does not name. */ -}}
{{- define "quoris.tlsFlags" -}}
{{- if .Values.tls.existingSecret }}
- --tls
- --cacert=/run/secrets/tls/ca.crt
- --sni={{ include "quoris.name" . }}-0.{{ include "quoris.domain" . }}
{{- if .Values.tls.authClients }}
- --cert=/run/secrets/tls/tls.crt
- --key=/run/secrets/tls/tls.key
{{- end }}
{{- end }}
{{- end -}}

{{- /* Only nodes get the private key, unless cluster-cli needs a client certificate. */ -}}
{{- define "quoris.tlsVolume" -}}
- name: tls
  secret:
    secretName: {{ .Values.tls.existingSecret | quote }}
    defaultMode: 0440
    items:
      - {key: ca.crt, path: ca.crt}
      {{- if or .node .Values.tls.authClients }}
      - {key: tls.crt, path: tls.crt}
      - {key: tls.key, path: tls.key}
      {{- end }}
{{- end -}}

{{- /* Not empty if `lookup` works. With access to the API server, even a list without items is not empty. */ -}}
{{- define "quoris.online" -}}
{{ if lookup "v1" "Secret" .Release.Namespace "" }}true{{ end }}
{{- end -}}

{{- /* Pods of the StatefulSet, including those that are leaving the cluster. */ -}}
{{- define "quoris.pods" -}}
{{ (.Values.provisioned).pods | default .Values.pods }}
{{- end -}}

{{- /* DNS domain of the pods. */ -}}
{{- define "quoris.domain" -}}
{{ include "quoris.name" . }}-pods.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- /* Not empty if `config` sets `persistence none`. */ -}}
{{- define "quoris.inMemory" -}}
{{ regexFind `(?im)^\s*persistence\s+["']?none` (.Values.config | default "") }}
{{- end }}

{{- /* Pod memory: maxmemory of all nodes plus 50% overhead, plus 128 MiB for the process. Without
persistence, each node also keeps up to 256 MiB of log for a follower that has stalled. */ -}}
{{- define "quoris.memory" -}}
{{- $log := ternary 0 256 (empty (include "quoris.inMemory" .)) -}}
{{ add (div (mul .Values.memory .Values.nodes 3) 2) (mul .Values.nodes $log) 128 }}Mi
{{- end -}}

{{- /* Arguments of the controller: the announced name of every node, grouped by shard. */ -}}
{{- define "quoris.operate" -}}
- operate
- --replicas={{ .Values.replicas }}
{{- if .Values.standby }}
- --standby
{{- end }}
{{- $shardSize := add1 .Values.replicas | int }}
{{- range $group := until (div .Values.pods $shardSize | int) }}
{{- range $node := until (int $.Values.nodes) }}
{{- range $replica := until $shardSize }}
- {{ include "quoris.name" $ }}-{{ add (mul $group $shardSize) $replica }}.{{ include "quoris.domain" $ }}:{{ add 6379 $node }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{- /* Pod spec of the controller. With `hook`, it runs once. */ -}}
{{- define "quoris.operator" -}}
{{- $usesApi := and (include "quoris.hasRole" .) (not .hook) -}}
{{ include "quoris.pod" (merge (dict "usesApi" $usesApi) .) }}
{{- if $usesApi }}
serviceAccountName: {{ include "quoris.name" . }}-operator
{{- end }}
containers:
  - name: operate
    {{- include "quoris.image" . | nindent 4 }}
    {{- if eq (toString .hook) "rollback" }}
    command:
      - /bin/sh
      - -c
      - test "$pods" -le {{ .Values.pods }} && test "$nodes" -le {{ .Values.nodes }} || exec "$0" "$@"
      - /bin/cluster-cli
    envFrom:
      - configMapRef:
          name: {{ include "quoris.name" . }}-size
    {{- else }}
    command: [/bin/cluster-cli]
    {{- end }}
    args: {{- include "quoris.operate" . | nindent 6 }}
      {{- range include "quoris.tlsFlags" . | fromYamlArray }}
      - {{ . }}
      {{- end }}
      {{- if .hook }}
      - --once
      {{- end }}
    env: {{- include "quoris.password" . | nindent 6 }}
    {{- include "quoris.tool" . | nindent 4 }}
    volumeMounts:
      - name: secret
        mountPath: /run/secrets/quoris
      {{- if .Values.tls.existingSecret }}
      - name: tls
        mountPath: /run/secrets/tls
      {{- end }}
  {{- if $usesApi }}
  - name: unblock-rollout
    {{- include "quoris.image" . | nindent 4 }}
    command: [/bin/cluster-cli, kubernetes, unblock-rollout, {{ include "quoris.name" . }}]
    {{- include "quoris.tool" . | nindent 4 }}
  {{- end }}
volumes:
  - name: secret
    secret:
      secretName: {{ include "quoris.secret" . | quote }}
      defaultMode: 0440
      items:
        - key: password
          path: password
  {{- if .Values.tls.existingSecret }}
  {{- include "quoris.tlsVolume" . | nindent 2 }}
  {{- end }}
{{- end -}}

{{- /* Fields of the small containers beside the nodes. */ -}}
{{- define "quoris.tool" -}}
resources:
  requests:
    cpu: 10m
    memory: 32Mi
  limits:
    memory: 64Mi
securityContext: {{- toYaml .Values.containerSecurityContext | nindent 2 }}
{{- end -}}

{{- /* Fields that all pod specs share. */ -}}
{{- define "quoris.pod" -}}
automountServiceAccountToken: {{ not (empty .usesApi) }}
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.placement.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.placement.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- end -}}
