description: Driver and firmware for Intel GPUs
architectures: [amd64]
packages: [firmware-intel-graphics]
# Newer cards load the firmware of their video encoder through the Management Engine.
modules: [i915, mei_me, mei_gsc, mei_gsc_proxy, mei_pxp]
