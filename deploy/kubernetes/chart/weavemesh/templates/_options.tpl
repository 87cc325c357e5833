{{- /*
A value as the text of an environment variable. Helm reads numbers from files as floats, and toString would print a large
one with an exponent.
*/ -}}
{{- define "weavemesh.text" -}}
  {{- if kindIs "slice" . -}}
    {{- range $index, $item := . }}{{ if $index }} {{ end }}{{ include "weavemesh.text" $item }}{{ end -}}
  {{- else if kindIs "string" . -}}
    {{- . -}}
  {{- else if not (kindIs "invalid" .) -}}
    {{- toJson . -}}
  {{- end -}}
{{- end -}}

{{- /*
The agent's variables for the values options, clusterName and join, as a JSON object. The last two are missing after
`helm upgrade --reuse-values` from an older chart.
*/ -}}
{{- define "weavemesh.variables" -}}
  {{- $variables := dict -}}
  {{- range $name, $value := .Values.options -}}
    {{- $_ := set $variables (print "WEAVEMESH_" ($name | upper | replace "-" "_")) (include "weavemesh.text" $value) -}}
  {{- end -}}
  {{- with include "weavemesh.text" .Values.clusterName -}}
    {{- if ne . ($variables.WEAVEMESH_CLUSTER_NAME | default .) -}}
      {{- fail "clusterName and options.cluster-name differ: remove one of them" -}}
    {{- end -}}
    {{- $_ := set $variables "WEAVEMESH_CLUSTER_NAME" . -}}
  {{- end -}}
  {{- with include "weavemesh.text" .Values.join | trim -}}
    {{- $_ := set $variables "WEAVEMESH_TARGETS" (list . $variables.WEAVEMESH_TARGETS | compact | join " ") -}}
    {{- $_ := set $variables "WEAVEMESH_OBSERVER" "yes" -}}
  {{- end -}}
  {{- if contains "wma1private-" (toJson $variables | lower) -}}
    {{- fail "an option has the private admin key: give options.admin what `weavemesh admin show` prints" -}}
  {{- end -}}
  {{- toJson $variables -}}
{{- end -}}
