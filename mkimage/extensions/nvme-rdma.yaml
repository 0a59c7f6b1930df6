description: NVMe over RDMA, with the driver for ConnectX NICs
modules: [nvme_rdma, mlx5_ib]
