# Builds quorumd for development, with the entrypoint and the paths of the released image.
FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --locked --bins && strip target/debug/quorumd target/debug/quorumctl

FROM debian:bookworm-slim
COPY --from=build /source/target/debug/quorumd /source/target/debug/quorumctl /usr/bin/
ENTRYPOINT ["/usr/bin/quorumd"]
CMD ["run"]
