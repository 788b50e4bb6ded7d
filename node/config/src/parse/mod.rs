//! Turns the tables of the two files into the model. Each module has one table.

pub(crate) mod acl;
pub(crate) mod acme;
pub(crate) mod auth;
pub(crate) mod check;
pub(crate) mod defaults;
pub(crate) mod dsr;
pub(crate) mod hook;
pub(crate) mod hostname;
pub(crate) mod http;
pub(crate) mod http3;
pub(crate) mod listeners;
pub(crate) mod node;
pub(crate) mod page;
pub(crate) mod policy;
pub(crate) mod references;
pub(crate) mod roles;
pub(crate) mod rule;
pub(crate) mod server;
pub(crate) mod service;
pub(crate) mod site;
pub(crate) mod tls;
pub(crate) mod vip;
pub(crate) mod vip_route;
