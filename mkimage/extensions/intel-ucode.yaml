description: Microcode for Intel processors
architectures: [amd64]
packages: [intel-microcode]
microcode: intel
