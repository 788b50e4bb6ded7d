//! The manual agrees with the program: its configurations are valid, its links resolve, and its reference is current.

mod configurations;
#[path = "../../../daemon/src/tests/generated.rs"]
mod generated;
mod links;
mod markdown;
mod reference;
#[path = "../../../config/src/tests/validator.rs"]
mod validator;
