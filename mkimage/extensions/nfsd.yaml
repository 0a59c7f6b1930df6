description: The NFS server of the kernel, for a pod that brings its programs
modules: [nfsd]
