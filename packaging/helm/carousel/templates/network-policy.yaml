{{- if (.Values.networkPolicy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "carousel.name" . | quote }}
  labels:
    {{- include "carousel.labels" (list . "network") | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "carousel.selector" (list . "node") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "carousel.selector" (list . "node") | nindent 14 }}
    # All ports but the peer port, because settings may add some.
    - ports:
        - { port: 1, endPort: 16378 }
        - { port: 16380, endPort: 65535 }
      {{- with .Values.networkPolicy.clients }}
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: carousel
              app.kubernetes.io/instance: {{ include "carousel.name" $ | quote }}
        {{- range . }}
        - {{ toJson . }}
        {{- end }}
      {{- end }}
{{- end }}
