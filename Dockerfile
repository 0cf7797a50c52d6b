# Unisono from this checkout: docker build -t unisono .

# Any image with Python 3.11 or later and pip.
ARG BASE=python:3.13-slim

FROM ${BASE} AS build
ARG EXTRAS=metrics
COPY . /source
RUN python3 -m venv --without-pip /opt/unisono \
    && python3 -m pip --python /opt/unisono/bin/python install --no-cache-dir "/source[${EXTRAS}]"

FROM ${BASE}
RUN echo unisono:x:1000:1000::/nonexistent:/bin/false >>/etc/passwd && echo unisono:x:1000: >>/etc/group
# A new Docker volume takes its owner and mode from the directory on which it is first mounted.
RUN install -d -o 1000 -g 1000 -m 700 /data /key /credentials
COPY --from=build /opt/unisono /opt/unisono
ENV PATH=/opt/unisono/bin:${PATH} UNISONO_MEMBER_DATA_DIR=/data
USER 1000:1000
CMD ["unisono", "member"]
