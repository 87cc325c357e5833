{{- /*
The names of the namespaces that belong in the release, separated by spaces. `lookup` finds nothing under
`helm template`, so only createNamespace decides there.
*/ -}}
{{- define "weavemesh.namespaces" -}}
  {{- $wanted := toString .Values.namespace -}}
  {{- $create := .Values.createNamespace -}}
  {{- $names := list -}}
  {{- range (lookup "v1" "Namespace" "" "").items -}}
    {{- $annotations := .metadata.annotations | default dict -}}
    {{- $owner := list (get $annotations "meta.helm.sh/release-namespace") (get $annotations "meta.helm.sh/release-name") -}}
    {{- if not (deepEqual $owner (list $.Release.Namespace $.Release.Name)) -}}
      {{- /* Helm refuses to install an object that exists and belongs to someone else. */ -}}
      {{- if eq .metadata.name $wanted }}{{ $create = false }}{{ end -}}
    {{- else if and $.Release.IsUpgrade (eq (get (.metadata.labels | default dict) "app.kubernetes.io/name") "weavemesh") -}}
      {{- /* Charts up to 0.5.0 did not protect their namespace, so Helm would delete it if it left the release now. */ -}}
      {{- if ne (get $annotations "helm.sh/resource-policy") "keep" }}{{ $names = append $names .metadata.name }}{{ end -}}
    {{- end -}}
  {{- end -}}
  {{- if $create }}{{ $names = append $names $wanted }}{{ end -}}
  {{- uniq $names | join " " -}}
{{- end -}}
