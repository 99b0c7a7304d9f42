{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
{{- if eq (empty $backup.url) (empty $backup.existingClaim) }}
{{- fail "backup.enabled requires exactly one of backup.url and backup.existingClaim" }}
{{- end }}
{{- /* The alert on backup age selects the CronJob by this name pattern, which truncation must not break. */}}
{{- $name := include "quoris.name" . }}
{{- if not (contains "quoris" $name) }}
{{- $name = printf "%s-quoris" ($name | trunc 38 | trimSuffix "-") }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels: {{- include "quoris.labels" . | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: {{ int $backup.timeoutSeconds }}
      template:
        metadata:
          labels:
            app.kubernetes.io/name: quoris-backup
            app.kubernetes.io/instance: {{ .Release.Name | quote }}
          {{- with .Values.podAnnotations }}
          annotations: {{- toYaml . | nindent 12 }}
          {{- end }}
        spec:
          restartPolicy: Never
          {{- include "quoris.pod" . | nindent 10 }}
          {{- with $backup.serviceAccountName }}
          serviceAccountName: {{ . | quote }}
          {{- end }}
          containers:
            - name: backup
              {{- include "quoris.image" . | nindent 14 }}
              command: [/bin/cluster-cli]
              args:
                - backup
                - push
                - {{ $backup.url | default "/repository" | quote }}
                - {{ include "quoris.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:6379
                - --keep={{ int $backup.keep }}
                {{- range include "quoris.tlsFlags" . | fromYamlArray }}
                - {{ . }}
                {{- end }}
                {{- if .Values.archive.existingClaim }}
                - --archive=/archive
                - --prune-archive
                {{- end }}
              env:
                {{- include "quoris.password" . | nindent 16 }}
                {{- range $variable, $value := $backup.env }}
                - name: {{ $variable }}
                  value: {{ $value | quote }}
                {{- end }}
              {{- with $backup.existingSecret }}
              envFrom:
                - secretRef:
                    name: {{ . | quote }}
              {{- end }}
              resources: {{- toYaml $backup.resources | nindent 16 }}
              securityContext: {{- toYaml .Values.containerSecurityContext | nindent 16 }}
              volumeMounts:
                - name: secret
                  mountPath: /run/secrets/quoris
                {{- if .Values.tls.existingSecret }}
                - name: tls
                  mountPath: /run/secrets/tls
                {{- end }}
                - name: tmp
                  mountPath: /tmp
                {{- if $backup.existingClaim }}
                - name: repository
                  mountPath: /repository
                {{- end }}
                {{- if .Values.archive.existingClaim }}
                - name: archive
                  mountPath: /archive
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
            {{- include "quoris.tlsVolume" . | nindent 12 }}
            {{- end }}
            - name: tmp
              emptyDir: {}
            {{- with $backup.existingClaim }}
            - name: repository
              persistentVolumeClaim:
                claimName: {{ . | quote }}
            {{- end }}
            {{- with .Values.archive.existingClaim }}
            - name: archive
              persistentVolumeClaim:
                claimName: {{ . | quote }}
            {{- end }}
{{- end }}
