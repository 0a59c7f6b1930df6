description: Microcode for Intel processors
packages: [intel-microcode]
microcode: intel
