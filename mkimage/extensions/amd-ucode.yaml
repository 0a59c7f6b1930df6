description: Microcode for AMD processors
architectures: [amd64]
packages: [amd64-microcode]
microcode: amd
