description: Microcode for AMD processors
packages: [amd64-microcode]
microcode: amd
