apiVersion: v1
kind: Service
metadata:
  name: {{ include "carousel.name" . }}-nodes
  labels:
    {{- include "carousel.labels" (list . "nodes") | nindent 4 }}
spec:
  clusterIP: None
  # A member is ready only after it has reached the others, so the names must resolve before that.
  publishNotReadyAddresses: true
  selector:
    {{- include "carousel.selector" (list . "node") | nindent 4 }}
  ports:
    - { name: client, port: 6379, targetPort: client }
    - { name: peer, port: 16379, targetPort: peer }
    - { name: admin, port: 9121, targetPort: admin }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "carousel.name" . | quote }}
  labels:
    {{- include "carousel.labels" (list . "client") | nindent 4 }}
spec:
  {{- include "carousel.zoneLocal" . }}
  selector:
    {{- include "carousel.selector" (list . "node") | nindent 4 }}
  ports:
    - { name: client, port: 6379, targetPort: client }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "carousel.name" . }}-proxy
  labels:
    {{- include "carousel.labels" (list . "proxy") | nindent 4 }}
  {{- with .Values.proxy.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.proxy.serviceType }}
  {{- include "carousel.zoneLocal" . }}
  selector:
    {{- include "carousel.selector" (list . "node") | nindent 4 }}
  ports:
    - { name: proxy, port: 6380, targetPort: proxy }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "carousel.name" . }}-sentinel
  labels:
    {{- include "carousel.labels" (list . "sentinel") | nindent 4 }}
spec:
  selector:
    {{- include "carousel.selector" (list . "node") | nindent 4 }}
  ports:
    - { name: sentinel, port: 26379, targetPort: sentinel }
