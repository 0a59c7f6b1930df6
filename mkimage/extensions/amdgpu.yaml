description: Driver and firmware for AMD GPUs
packages: [firmware-amd-graphics]
modules: [amdgpu]
