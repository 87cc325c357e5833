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

{{- /* The variables that tell a Kubernetes client where the API server with this address is, as a JSON object. */ -}}
{{- define "weavemesh.apiServer" -}}
  {{- $host := lower . -}}
  {{- $port := "6443" -}}
  {{- if hasPrefix "https://" . -}}
    {{- $host = $host | trimPrefix "https://" | trimSuffix "/" -}}
    {{- $port = "443" -}}
  {{- end -}}
  {{- if regexMatch `^(\[.*\]|[^:]*):[0-9]{1,5}$` $host -}}
    {{- $port = splitList ":" $host | last -}}
    {{- $host = trimSuffix (print ":" $port) $host -}}
  {{- end -}}
  {{- $host = regexReplaceAll `^\[(.*:.*)\]$` $host "${1}" -}}

  {{- $form := `^([a-z0-9_]([-a-z0-9_]*[a-z0-9_])?([.]|$))+$` -}}
  {{- if contains ":" $host -}}
    {{- $form = `^((H:){7}H|(H(:H){0,6})?::(H(:H){0,6})?)$` | replace "H" "[0-9a-f]{1,4}" -}}
  {{- else if regexMatch `(^|[.])[0-9]+[.]?$` $host -}}
    {{- $form = `^(N[.]){3}N$` | replace "N" "(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])" -}}
  {{- end -}}
  {{- $isHost := and (regexMatch $form $host) (not (has $host (list "0.0.0.0" "::"))) -}}
  {{- if not (and $isHost (ge (atoi $port) 1) (le (atoi $port) 65535)) -}}
    {{- fail "apiServer is not a valid address: write HOST, HOST:PORT or https://HOST:PORT, as `kubectl cluster-info` shows it" -}}
  {{- end -}}
  {{- dict "KUBERNETES_SERVICE_HOST" $host "KUBERNETES_SERVICE_PORT" (atoi $port | toString) | toJson -}}
{{- end -}}

{{- /*
The agent's variables for the values options, apiServer, clusterName and join, as a JSON object. The last three may
be missing in the stored values that `helm upgrade --reuse-values` takes.
*/ -}}
{{- define "weavemesh.variables" -}}
  {{- $variables := dict -}}
  {{- range $name, $value := .Values.options -}}
    {{- if not (kindIs "invalid" $value) -}}
      {{- $variable := print "WEAVEMESH_" ($name | upper | replace "-" "_") -}}
      {{- $_ := set $variables $variable (include "weavemesh.text" $value) -}}
    {{- end -}}
  {{- end -}}
  {{- with include "weavemesh.text" .Values.apiServer -}}
    {{- $variables = merge $variables (include "weavemesh.apiServer" . | fromJson) -}}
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

{{- /* The same with the entries of extraEnv that have a literal value. */ -}}
{{- define "weavemesh.allVariables" -}}
  {{- $variables := include "weavemesh.variables" . | fromJson -}}
  {{- range .Values.extraEnv -}}
    {{- if hasKey . "value" }}{{ $_ := set $variables .name (include "weavemesh.text" .value) }}{{ end -}}
  {{- end -}}
  {{- toJson $variables -}}
{{- end -}}

{{- /* The address of the metrics. The option metrics-addr takes precedence over the value metricsAddr. */ -}}
{{- define "weavemesh.metricsAddr" -}}
  {{- $variables := include "weavemesh.variables" . | fromJson -}}
  {{- dig "WEAVEMESH_METRICS_ADDR" .Values.metricsAddr $variables | include "weavemesh.text" -}}
{{- end -}}

{{- /* Fails if a node cannot take one of the variables. No message quotes a value, because it may be a secret. */ -}}
{{- define "weavemesh.refuseVariables" -}}
  {{- $options := include "weavemesh.variables" . | fromJson -}}
  {{- $variables := include "weavemesh.allVariables" . | fromJson -}}
  {{- range $name, $rule := (.Files.Get "restrictions.json" | fromJson).refused -}}
    {{- $accepted := replace "NAMESPACE" (toString $.Values.namespace) $rule.accepted -}}
    {{- /* A value may refer to another variable, which only the kubelet resolves. */ -}}
    {{- $value := get $variables $name -}}
    {{- if not (or (regexMatch $accepted $value) (contains "$(" $value)) -}}
      {{- $option := trimPrefix "WEAVEMESH_" $name | lower | replace "_" "-" -}}
      {{- $source := hasKey $options $name | ternary (print "options." $option) (print $name " in extraEnv") -}}
      {{- fail (printf "%s is refused: %s" $source $rule.message) -}}
    {{- end -}}
  {{- end -}}
  {{- if and $variables.WEAVEMESH_INITIAL_PEERS (include "weavemesh.joins" .) -}}
    {{- fail "options.initial-peers is refused: a cluster that joins a mesh never creates one; remove it" -}}
  {{- end -}}
{{- end -}}

{{- /* Not empty if the cluster joins an existing mesh. */ -}}
{{- define "weavemesh.joins" -}}
  {{- $observer := get (include "weavemesh.allVariables" . | fromJson) "WEAVEMESH_OBSERVER" -}}
  {{- if has ($observer | trim | lower) (list "1" "yes" "true" "on") }}yes{{ end -}}
{{- end -}}
