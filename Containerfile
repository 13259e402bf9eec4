# A Formation node with the tools that build packs. docs/how-to/add-servers.md explains how to run it. The
# build context is the folder with the Debian package:
#
#   make deb && docker build -t formation -f Containerfile dist
FROM docker.io/library/debian:12-slim
# tini reaps orphaned processes and forwards SIGTERM to formd.
RUN --mount=type=bind,target=/mnt \
	apt-get update && \
	DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends tini /mnt/formation_*.deb && \
	rm -rf /var/lib/apt/lists/*
VOLUME /var/lib/formd
EXPOSE 51820/tcp 51820/udp
HEALTHCHECK --interval=1m --timeout=35s --start-period=1m CMD ["form", "doctor"]
STOPSIGNAL SIGTERM
# --stop-vms shuts the guests down cleanly; otherwise they would be killed with the container. That
# takes up to a minute, so give the engine a longer timeout (--stop-timeout 90).
ENTRYPOINT ["tini", "--", "formd", "run", "--stop-vms", "--invite-file", "/var/lib/formd/ticket"]
