# Bind your cloud's role to this account, for example with the annotation eks.amazonaws.com/role-arn.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: coordinator
automountServiceAccountToken: false
---
# Add the port of your store if it is not 443.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: bucket
spec:
  podSelector: { matchLabels: { app.kubernetes.io/name: coordinator } }
  policyTypes: [Egress]
  egress:
    - ports: [{ port: 443 }]
    # The agents of EKS Pod Identity and of GKE's workload identity.
    - to:
        - ipBlock: { cidr: 169.254.170.23/32 }
        - ipBlock: { cidr: 169.254.169.254/32 }
        - ipBlock: { cidr: 169.254.169.252/32 }
      ports: [{ port: 80 }, { port: 988 }]
