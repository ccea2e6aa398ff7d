# docker build -t chainmail -f deploy/Dockerfile .
FROM golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -ldflags=-s -o /out/files/usr/local/bin/cluster ./cmd/cluster
RUN install -D -t /out/files/etc/ssl/certs /etc/ssl/certs/ca-certificates.crt
RUN mkdir -p /out/data/lib/cluster
RUN mkdir -m 1777 /out/files/tmp

FROM scratch
COPY --from=build /out/files /
COPY --from=build --chown=10001:10001 /out/data /var
USER 10001:10001
VOLUME /var/lib/cluster
EXPOSE 8620 8621
# Swarm ends unhealthy containers, which does not help a member that waits for others. Use --no-healthcheck there.
HEALTHCHECK --start-period=1m CMD ["cluster", "health"]
ENTRYPOINT ["cluster"]
CMD ["agent", "--config", "/etc/cluster"]
