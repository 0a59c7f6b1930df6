description: The kernel NFS server, for pods that bring their own NFS tools
modules: [nfsd]
