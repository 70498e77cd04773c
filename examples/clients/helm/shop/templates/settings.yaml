apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-settings
  labels: {{- include "shop.labels" . | nindent 4 }}
data:
  COLOURS: {{ .Values.colours | join "," | quote }}
  {{- if .Capabilities.APIVersions.Has "batch/v1/CronJob" }}
  INVENTORY: nightly
  {{- end }}
{{- $before := lookup "v1" "Secret" .Release.Namespace (print .Release.Name "-key") }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-key
  labels: {{- include "shop.labels" . | nindent 4 }}
data:
  # Generated at installation and preserved by upgrades.
  key: {{ $before | dig "data" "key" (randAlphaNum 16 | b64enc) }}
