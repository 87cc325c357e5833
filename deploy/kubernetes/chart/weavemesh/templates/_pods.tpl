{{- /*
The parts of the DaemonSets that combine the user's values with the chart's own settings. Each of these values may
be missing in the stored values that `helm upgrade --reuse-values` takes.
*/ -}}

{{- /*
The entries of the map `given` beside those of `own`, as YAML. All are strings, although `--set` reads 1 as a number and
true as a boolean. `name` names the value in an error.
*/ -}}
{{- define "weavemesh.strings" -}}
  {{- $own := .own | default dict -}}
  {{- $strings := deepCopy $own -}}
  {{- range $key, $value := .given -}}
    {{- if not (kindIs "invalid" $value) -}}
      {{- $text := include "weavemesh.text" $value -}}
      {{- if and (hasKey $own $key) (ne $text (get $own $key)) -}}
        {{- fail (printf "%s cannot change %s, which the chart sets itself: remove it" $.name $key) -}}
      {{- end -}}
      {{- $_ := set $strings $key $text -}}
    {{- end -}}
  {{- end -}}
  {{- toYaml $strings -}}
{{- end -}}

{{- /* Not empty unless bootGuard is switched off. A missing value means the default. */ -}}
{{- define "weavemesh.hasBootGuard" -}}
  {{- if or .Values.bootGuard (kindIs "invalid" .Values.bootGuard) }}true{{ end -}}
{{- end -}}

{{- define "weavemesh.imagePullSecrets" -}}
  {{- $secrets := list -}}
  {{- range .Values.imagePullSecrets -}}
    {{- $name := . -}}
    {{- if kindIs "map" . }}{{ $name = .name }}{{ end -}}
    {{- $secrets = append $secrets (dict "name" (include "weavemesh.text" $name)) -}}
  {{- end -}}
  {{- uniq $secrets | toYaml -}}
{{- end -}}

{{- define "weavemesh.tolerations" -}}
  {{- $tolerations := list (dict "operator" "Exists") -}}
  {{- with .Values.tolerations -}}
    {{- $tolerations = list -}}
    {{- range deepCopy . -}}
      {{- if hasKey . "value" }}{{ $_ := set . "value" (include "weavemesh.text" .value) }}{{ end -}}
      {{- $tolerations = append $tolerations . -}}
    {{- end -}}
    {{- $tolerations = append $tolerations (dict "key" "node.kubernetes.io/not-ready" "operator" "Exists") -}}
  {{- end -}}
  {{- uniq $tolerations | toYaml -}}
{{- end -}}

{{- /*
The affinity `given` with the further requirement `own`, as YAML. A node must match only one of the terms, so each term
gets the requirement. An empty term matches no node, and stays empty.
*/ -}}
{{- define "weavemesh.affinity" -}}
  {{- $affinity := deepCopy (.given | default dict) -}}
  {{- $nodes := $affinity.nodeAffinity | default dict -}}
  {{- $terms := list -}}
  {{- range ($nodes.requiredDuringSchedulingIgnoredDuringExecution).nodeSelectorTerms -}}
    {{- if or .matchExpressions .matchFields -}}
      {{- $_ := set . "matchExpressions" (append (.matchExpressions | default list) $.own) -}}
    {{- end -}}
    {{- $terms = append $terms . -}}
  {{- end -}}
  {{- $terms = $terms | default (list (dict "matchExpressions" (list .own))) -}}
  {{- $_ := set $nodes "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" $terms) -}}
  {{- set $affinity "nodeAffinity" $nodes | toYaml -}}
{{- end -}}

{{- define "weavemesh.updateStrategy" -}}
  {{- $given := .Values.updateStrategy | default dict -}}
  {{- $rolling := $given.rollingUpdate | default dict -}}
  {{- if not (has (toString ($rolling.maxSurge | default 0)) (list "0" "0%")) -}}
    {{- fail "updateStrategy cannot have maxSurge, because a node can run only one agent: use maxUnavailable" -}}
  {{- end -}}
  {{- $strategy := dict "type" ($given.type | default "RollingUpdate") -}}
  {{- if eq $strategy.type "RollingUpdate" -}}
    {{- $_ := set $strategy "rollingUpdate" (dict "maxUnavailable" ($rolling.maxUnavailable | default 1)) -}}
  {{- end -}}
  {{- toYaml $strategy -}}
{{- end -}}

{{- /*
The entries of extraEnv, as YAML. No name may occur twice in a container: server-side apply refuses that, and a later
patch would remove both entries.
*/ -}}
{{- define "weavemesh.extraEnv" -}}
  {{- $sources := dict "WEAVEMESH_HEALTH_ADDR" "healthPort" "WEAVEMESH_METRICS_ADDR" "metricsAddr" -}}
  {{- range $name, $_ := include "weavemesh.variables" . | fromJson -}}
    {{- $_ := set $sources $name (hasPrefix "KUBERNETES_" $name | ternary "apiServer" "options, clusterName or join") -}}
  {{- end -}}
  {{- $entries := deepCopy .Values.extraEnv -}}
  {{- range $entry := $entries -}}
    {{- with get $sources $entry.name -}}
      {{- fail (printf "extraEnv has %s, which %s already sets: remove it from extraEnv" $entry.name .) -}}
    {{- end -}}
    {{- $_ := set $sources $entry.name "an earlier entry" -}}
    {{- if hasKey $entry "value" }}{{ $_ := set $entry "value" (include "weavemesh.text" $entry.value) }}{{ end -}}
  {{- end -}}
  {{- if contains "wma1private-" (toJson $entries | lower) -}}
    {{- fail "extraEnv has the private admin key: give options.admin what `weavemesh admin show` prints" -}}
  {{- end -}}
  {{- toYaml $entries -}}
{{- end -}}
