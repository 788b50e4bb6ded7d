//! Short forms of the campaigns, and the scenarios that use their rigs. They share one program to save linking time.

mod chaos;
mod compare;
mod firewalls;
mod matrix;
mod settings;
