description: The binfmt_misc module, which lets pods register emulators for other architectures
modules: [binfmt_misc]
