//! HTTP itself: connections, routes, parameters, bodies, errors and streams.

pub(super) mod answer;
pub(super) mod body;
pub(super) mod connection;
pub(super) mod loopback;
pub(super) mod params;
#[cfg(test)]
mod params_test;
pub(super) mod problem;
pub(super) mod route;
pub(super) mod server;
pub(super) mod starting;
pub(super) mod stream;
