# A worker image. Unlike the image `dtask`, it has a shell, which --handler commands need.
#
#   docker build -f packaging/worker.Dockerfile -t dtask-worker:0.5.0 packaging
#
# Load the image `dtask` first. BASE can be any image whose glibc is new enough for the binary,
# such as python:3.12-slim, but not Alpine.
ARG DTASK=dtask:0.5.0
ARG BASE=debian:12-slim

FROM ${DTASK} AS dtask

FROM ${BASE}
COPY --from=dtask /usr/bin/dtask /usr/bin/dtask
COPY --from=dtask /usr/share/doc/dtask /usr/share/doc/dtask
# The version check fails the build if the binary cannot run on this base image.
RUN /usr/bin/dtask --version \
    && groupadd --gid 65532 dtask-worker \
    && useradd --uid 65532 --gid 65532 --create-home dtask-worker

# Install your handlers and their dependencies here.

USER 65532:65532
WORKDIR /home/dtask-worker
ENTRYPOINT ["/usr/bin/dtask"]
CMD ["work"]
