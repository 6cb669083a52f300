//! Tests the state machine as a whole, with golden scripts and against a model.

pub(super) mod bounds;
pub(super) mod format;
pub(super) mod model;
pub(super) mod model_commands;
pub(super) mod model_lease;
pub(super) mod scripts;
