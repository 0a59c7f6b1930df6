description: The module binfmt_misc, with which pods register emulators for other processors
modules: [binfmt_misc]
