//! Tests of the ways to install Shoal. Only `make test-release` runs them.

mod install;
mod mirrors;
mod package;
mod servers;
