//! Makes `cargo test -p CRATE` reuse the dependencies that a build of the whole workspace has compiled.
//!
//! Cargo enables only the features that the selected packages ask for, and compiles a dependency again for each set.
//! Every crate has this one as a dev-dependency, so its tests ask for all of them. The programs do not depend on it.
