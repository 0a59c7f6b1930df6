description: Driver and firmware for Intel GPUs (Lunar Lake, Battlemage and later)
architectures: [amd64]
packages: [firmware-intel-graphics]
# The cards load the firmware of their video encoder through the Management Engine.
modules: [xe, mei_me, mei_gsc, mei_gsc_proxy, mei_pxp]
