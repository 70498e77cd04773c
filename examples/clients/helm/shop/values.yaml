image: nginx:1

# With zero replicas, the chart needs no node.
front:
  replicas: 0
  port: 8080

colours: [red, blue]

ingress:
  enabled: false
  host: shop.example

account:
  create: true
