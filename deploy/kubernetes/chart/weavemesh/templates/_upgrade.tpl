{{- /* Fails if the installed agents cannot be upgraded safely. `lookup` finds nothing under `helm template`. */ -}}
{{- define "weavemesh.refuseUpgrade" -}}
  {{- with and .Release.IsUpgrade (lookup "apps/v1" "DaemonSet" (toString .Values.namespace) "weavemesh") -}}
    {{- $agent := first .spec.template.spec.containers -}}

    {{- /* While 0.7.0 is adjacent, it is the oldest release that the agents can replace. Then raise both numbers. */ -}}
    {{- if regexMatch `weavemesh:0\.[1-6]\.` $agent.image -}}
      {{- fail (printf "the agents run %s, which is too old to be replaced: first upgrade to the chart and the image of 0.7.0" $agent.image) -}}
    {{- end -}}

    {{- /*
    While 0.7.0 is adjacent, the agents can have a variable twice, which its chart preserves. A patch that removes one of
    the entries would remove both, so this refuses it.
    */ -}}
    {{- $seen := dict -}}
    {{- range $agent.env -}}
      {{- if hasKey $seen .name -}}
        {{- $delete := printf "kubectl -n %v delete daemonset weavemesh --cascade=orphan" $.Values.namespace -}}
        {{- fail (printf "the agents have %s twice, and Helm would remove both entries: run `%s`, which keeps the pods, and upgrade again" .name $delete) -}}
      {{- end -}}
      {{- $_ := set $seen .name true -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
