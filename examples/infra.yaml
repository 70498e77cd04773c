# Two VMs from the compute market. Apply it in your account's workspace; see docs/guides/infra.md.
# The spec is published in your repository, so it must not contain secrets.
apiVersion: socialweb.computer/v1alpha1
kind: Infra
metadata:
  name: shop
spec:
  description: The shop's servers
  contracts:
    - name: web
      state: requested
      cpus: 1
      mem: 1G
      userData: |
        #cloud-config
        packages: [nginx-light]
    - name: db
      state: staged
      mem: 2G
      disk: 20G
