{{- /*
Runs rolling updates. Kubernetes' own update of parallel pods does not look at those that it has yet to reach.

The updater is ready only while all nodes are up to date and ready, so `helm --wait` and Argo CD follow an update through it.
*/ -}}
{{- if eq (include "carousel.updateStrategy" .) "RollingUpdate" }}
{{- $name := include "carousel.name" . }}
{{- $labels := include "carousel.labels" (list . "updater") }}
{{- $pods := list }}
{{- range until (int .Values.replicas) }}
  {{- $pods = append $pods (printf "%s-%d" $name .) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-updater
  labels:
    {{- $labels | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-updater
  labels:
    {{- $labels | nindent 4 }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ quote $name }}] }
  - { apiGroups: [""], resources: [pods], verbs: [get, delete], resourceNames: {{ toJson $pods }} }
  - { apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-updater
  labels:
    {{- $labels | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-updater }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-updater, namespace: {{ quote .Release.Namespace }} }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-updater
  labels:
    {{- $labels | nindent 4 }}
spec:
  replicas: 1
  strategy: { type: Recreate }
  # No deadline: an update can take hours.
  progressDeadlineSeconds: 2147483647
  selector:
    matchLabels:
      {{- include "carousel.selector" (list . "updater") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- $labels | nindent 8 }}
    spec:
      {{- include "carousel.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-updater
      containers:
        - name: update
          {{- include "carousel.container" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              {{- .Files.Get "files/update.sh" | trim | nindent 14 }}
            - update
            - {{ quote $name }}
            - {{ quote .Release.Namespace }}
            - {{ include "carousel.nodeHash" . | quote }}
          env:
            - { name: ACCOUNT, value: /etc/carousel-account }
            - { name: DONE, value: /tmp/done }
          readinessProbe:
            exec: { command: [sh, -c, 'test -e "$DONE"'] }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1
          resources: {{ toJson .Values.adminResources }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            - { name: account, mountPath: /etc/carousel-account, readOnly: true }
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: account
          projected:
            sources:
              - serviceAccountToken: { path: token }
              - configMap: { name: kube-root-ca.crt }
{{- end }}
