# Scrapes the coordinator, which exports the metrics of its workers as well.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: coordinator
  # The Prometheus of kube-prometheus-stack takes only monitors with the name of its Helm release:
  # labels: { release: NAME }
spec:
  selector: { matchLabels: { app.kubernetes.io/name: coordinator } }
  endpoints:
    - port: metrics
      path: /metrics
      interval: 5s
      relabelings:
        # The pod's name, not its IP address: a restarted coordinator is the same instance.
        - sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_name]
          separator: /
          targetLabel: instance
