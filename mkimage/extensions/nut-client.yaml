description: Shuts down the node when a Network UPS Tools server reports a low battery
architectures: [amd64]
packages: [nut-client, dash, libnspr4, libnss3, libsqlite3-0, libupsclient6]
files:
  - /usr/lib/nut/upsmon
  # NSS opens these at run time, also for a connection without TLS.
  - /usr/lib/x86_64-linux-gnu/libfreeblpriv3.so
  - /usr/lib/x86_64-linux-gnu/libsoftokn3.so
  # upsmon gives its SHUTDOWNCMD to /bin/sh.
  - /usr/bin/dash
  - { path: /usr/bin/sh, link: dash }
  # An ExtensionServiceConfig for Talos replaces the file at this path.
  - { path: /usr/local/etc/nut/upsmon.conf, content: "" }
  - { path: /etc/nut/upsmon.conf, link: /usr/local/etc/nut/upsmon.conf }
services:
  - name: nut-client
    # -F stays in the foreground, and -p keeps the user that the service has.
    command: [/usr/lib/nut/upsmon, -F, -p]
    reads: [/etc/nut, /usr/local/etc/nut]
    runs: [/usr/bin/sh, /usr/sbin/poweroff]
    # poweroff sends a signal to machined.
    capabilities: [KILL]
    memoryMib: 32
