description: The driver and the firmware of Intel graphics from Lunar Lake and Battlemage on
architectures: [amd64]
packages: [firmware-intel-graphics]
# The cards load the firmware of their video encoder through the Management Engine.
modules: [xe, mei_me, mei_gsc, mei_gsc_proxy, mei_pxp]
