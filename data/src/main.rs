//! `shoal-data`: backs up, restores and moves directories for `shoald`.

fn main() {}
