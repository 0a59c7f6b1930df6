machine:
  nodeLabels:
    tier: web
