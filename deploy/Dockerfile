# Image of the servers and of the workload agent. Build it in the root of the repository:
#   docker build --file deploy/Dockerfile --tag caserver .
# The full image has a compiler, which one dependency needs.
FROM python:3.15-trixie AS build
WORKDIR /build
RUN python -m venv /opt/caserver
ENV PATH=/opt/caserver/bin:$PATH PIP_NO_CACHE_DIR=1
# pip accepts only files with the hashes in the lock files.
COPY requirements-build.lock requirements.lock ./
RUN pip install --require-hashes -r requirements-build.lock \
 && pip install --require-hashes --no-build-isolation --use-pep517 -r requirements.lock
COPY . .
RUN pip install --no-deps --no-build-isolation . \
 && pip uninstall --yes setuptools pip

FROM python:3.15-slim-trixie
# Volumes that are mounted here take over the owner.
RUN useradd --uid 10001 --home-dir /var/lib/caserver --create-home --shell /usr/sbin/nologin caserver \
 && install --directory --owner=caserver --group=caserver /run/caserver
COPY --from=build /opt/caserver /opt/caserver
ENV PATH=/opt/caserver/bin:$PATH
# The number, because Kubernetes cannot see that a name is not root.
USER 10001:10001
# 8300 and 8303 for the other servers, 8501 for clients. HTTP on 8500 stays inside the container.
EXPOSE 8300 8303 8501
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s \
  CMD ["python", "-c", "from urllib.request import urlopen; urlopen('http://127.0.0.1:8500/v1/status/ready')"]
ENTRYPOINT ["caserver"]
CMD ["agent", "-config-dir=/etc/caserver/conf.d"]
