version: v1alpha1
debug: false
persist: true
machine:
    type: worker
    token: 2ix9zz.4r4ck80494zwu7m4
    ca:
        crt: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk1JSUJIekNCMHFBREFnRUNBaEJ1RE5LWjQ2cE9aY3pTQkgyc1hKMEVNQVVHQXl0bGNEQVFNUTR3REFZRFZRUUsKRXdWMFlXeHZjekFlRncweU56QXhNRGt4TURFNU5EZGFGdzB6TnpBeE1EY3hNREU1TkRkYU1CQXhEakFNQmdOVgpCQW9UQlhSaGJHOXpNQ293QlFZREsyVndBeUVBRzhNTS9DSkc3YnBBK0VnOGVFZkdIWXgyc3dMaHQ4YUkvbmpaCnU5NXZRdXFqUWpCQU1BOEdBMVVkRXdFQi93UUZNQU1CQWY4d0RnWURWUjBQQVFIL0JBUURBZ0dHTUIwR0ExVWQKRGdRV0JCUkhvMmVjWGRKcFI3dnFKZ2dTbGlSUEluaGNzVEFGQmdNclpYQURRUUNRWUMvMzVNbHA4UTl3SWxYQwptaFdpQ2FXUEdtYVZ3ZEJmK0VEalBRcFI3eUlpUEovbUtoenFDRXNzNnJCK1ZVZWxNRStEZlY3UXpyRWdSUEFECkw2QUUKLS0tLS1FTkQgQ0VSVElGSUNBVEUtLS0tLQo=
        key: ""
    certSANs: []
    kubelet:
        image: talos.invalid/kubelet:v1.37.3
    network:
        hostname: w1
    install:
        disk: /dev/nvme0n1
        image: talos.invalid/installer:v0.6.0
        bootloader: true
        wipe: false
    registries: {}
    nodeLabels:
        tier: web
    sysctls:
        vm.swappiness: "20"
cluster:
    controlPlane:
        endpoint: https://192.0.2.10:6443
    network:
        dnsDomain: cluster.local
        podSubnets:
            - 10.244.0.0/16
        serviceSubnets:
            - 10.96.0.0/12
    token: fs1kq4.4ltho4ggbmgly1ut
    aescbcEncryptionSecret: ""
    ca:
        crt: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk1JSUJhakNDQVJDZ0F3SUJBZ0lRYkljd2haeVQvWWZwSmpHc1dJUzlmREFLQmdncWhrak9QUVFEQWpBVk1STXcKRVFZRFZRUUtFd3ByZFdKbGNtNWxkR1Z6TUI0WERUSTNNREV3T1RFd01UazBOMW9YRFRNM01ERXdOekV3TVRrMApOMW93RlRFVE1CRUdBMVVFQ2hNS2EzVmlaWEp1WlhSbGN6QlpNQk1HQnlxR1NNNDlBZ0VHQ0NxR1NNNDlBd0VICkEwSUFCQVBWQ0xzNWVJWlk5bVN4aWtGYzg1QVhHMFdZQXM3eTUrUU83and1cjNNVUgwajlsZC9kMmFKTDN2WHIKN1kwVFVsVnVGM3JPSjJHanM4cGl3YmF1d0F5alFqQkFNQThHQTFVZEV3RUIvd1FGTUFNQkFmOHdEZ1lEVlIwUApBUUgvQkFRREFnR0dNQjBHQTFVZERnUVdCQlF4MjR5VWd4OGloOUN0bzVYWGpkbWpheVE0akRBS0JnZ3Foa2pPClBRUURBZ05JQURCRkFpRUF1V0NNQnVRcEo4VG5QY2RzR3I5SXBMR3AxNEY4OTl1YkpqYm96N25ld2gwQ0lHekQKdUR5QjV1c1JSenFMUDhEVlVhTVFCb2JibXpWTkp5NDRYVTRVcU1YNQotLS0tLUVORCBDRVJUSUZJQ0FURS0tLS0tCg==
        key: ""
