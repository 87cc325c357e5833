{{- /*
Not empty if the namespace belongs in the release. Helm refuses to install an object that exists and belongs to someone
else. `lookup` finds nothing under `helm template`, so only createNamespace decides there.
*/ -}}
{{- define "weavemesh.createsNamespace" -}}
  {{- $create := .Values.createNamespace -}}
  {{- with lookup "v1" "Namespace" "" (toString .Values.namespace) -}}
    {{- $annotations := .metadata.annotations | default dict -}}
    {{- $owner := list (get $annotations "meta.helm.sh/release-namespace") (get $annotations "meta.helm.sh/release-name") -}}
    {{- $create = and $create (deepEqual $owner (list $.Release.Namespace $.Release.Name)) -}}
  {{- end -}}
  {{- if $create }}yes{{ end -}}
{{- end -}}
