# Allowed connections; all others are denied, in both directions. The gradients between workers are
# not encrypted, so no other pod may reach the workers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: deny-all
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: worker
spec:
  podSelector: { matchLabels: { app.kubernetes.io/name: worker } }
  policyTypes: [Ingress, Egress]
  ingress:
    # Any port: Gloo and NCCL listen on ephemeral ports.
    - from:
        - podSelector: { matchLabels: { app.kubernetes.io/name: worker } }
  egress:
    - to:
        - podSelector: { matchLabels: { app.kubernetes.io/name: worker } }
    - to:
        - podSelector: { matchLabels: { app.kubernetes.io/name: coordinator } }
      ports: [{ port: 7000 }]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: coordinator
spec:
  podSelector: { matchLabels: { app.kubernetes.io/name: coordinator } }
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector: { matchLabels: { app.kubernetes.io/name: worker } }
      ports: [{ port: 7000 }]
    # A Prometheus in a namespace named `monitoring`, as its operator and chart install it.
    - from:
        - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } }
          podSelector: { matchLabels: { app.kubernetes.io/name: prometheus } }
      ports: [{ port: 9095 }]
---
# The coordinator downloads pretrained weights from the Hugging Face Hub, whose addresses vary. Private
# networks and a cloud's metadata service stay closed: add a rule for a mirror or a proxy there.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: weights
spec:
  podSelector: { matchLabels: { app.kubernetes.io/name: coordinator } }
  policyTypes: [Egress]
  egress:
    - to:
        - ipBlock:
            cidr: 0.0.0.0/0
            except: [10.0.0.0/8, 100.64.0.0/10, 169.254.0.0/16, 172.16.0.0/12, 192.168.0.0/16]
        - ipBlock: { cidr: "2000::/3" }
      ports: [{ port: 443 }]
---
# The destination of `--otlp-endpoint`: a collector in the namespace `monitoring`, as its chart
# installs it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: traces
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - to:
        - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } }
          podSelector: { matchLabels: { app.kubernetes.io/name: opentelemetry-collector } }
      ports: [{ port: 4317 }]
---
# For the names of the coordinator and the collector. OpenShift's DNS is in the namespace
# `openshift-dns`, at port 5353.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: dns
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - to:
        - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: kube-system } }
          podSelector: { matchLabels: { k8s-app: kube-dns } }
        # No selector matches what answers on the node itself: NodeLocal DNSCache, and GKE's Cloud DNS.
        - ipBlock: { cidr: 169.254.20.10/32 }
        - ipBlock: { cidr: 169.254.169.254/32 }
      ports:
        - { port: 53, protocol: UDP }
        - { port: 53, protocol: TCP }
