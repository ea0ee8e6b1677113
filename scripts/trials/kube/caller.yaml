# The service pay, which calls nginx on the joined host all the time. A strategic merge patch of example/shop.yaml.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pay
spec:
  template:
    spec:
      containers:
        - name: pay
          args:
            - |
              import http.client, signal, sys, time
              from caserver.client import Identity
              signal.signal(signal.SIGTERM, lambda *_: sys.exit())
              tls = Identity("pay", directory="/run/caserver").context(peers=["db"])
              while True:
                  connection = http.client.HTTPSConnection("10.17.0.1", 9443, context=tls, timeout=10)
                  try:
                      connection.request("GET", "/")
                      print(connection.getresponse().status, flush=True)
                  except (OSError, http.client.HTTPException) as error:
                      print(repr(error), flush=True)
                  connection.close()
                  time.sleep(0.25)
