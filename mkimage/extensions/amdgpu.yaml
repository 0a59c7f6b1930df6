description: The driver and the firmware of AMD graphics
packages: [firmware-amd-graphics]
modules: [amdgpu]
