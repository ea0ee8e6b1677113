# The machines of site.yml. Each name becomes the name of the server or host in caserver.
all:
  vars:
    ansible_user: root
    ansible_pipelining: true # also keeps join strings off the disks of the hosts
    caserver_domain: mesh.internal # the service web gets the name web.mesh.internal; only a new cluster reads this

caserver_servers: # ansible_host is also the address at which the other servers and the hosts connect
  hosts:
    ca1: { ansible_host: 10.0.0.1 }
    ca2: { ansible_host: 10.0.0.2 }
    ca3: { ansible_host: 10.0.0.3 }

caserver_hosts:
  hosts:
    web-1:
      ansible_host: 10.0.0.4
      caserver_services: # each with further flags of `caserver install`; its files go to /run/caserver/SERVICE
        web: [-reload=nginx, "-check=127.0.0.1:8443"]
      caserver_names: [-dns=web-1.example.org] # optional: the flags -dns and -ip of `caserver invite`
    shop-1:
      ansible_host: 10.0.0.5
      caserver_services:
        shop: [-self-reload] # its program reads new files by itself, as curl does
        pay: [-self-reload]
