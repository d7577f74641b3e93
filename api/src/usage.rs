//! The resolutions of the usage history, on which workers and managers must agree.

/// The spacing and the number of the points of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resolution {
    pub step_seconds: u32,
    pub points: u32,
}

/// 30 minutes, one point per sample.
pub const FINE: Resolution = Resolution {
    step_seconds: 5,
    points: 360,
};

/// 24 hours.
pub const COARSE: Resolution = Resolution {
    step_seconds: 300,
    points: 288,
};

impl Resolution {
    /// Returns the time that the points cover.
    pub const fn seconds(self) -> u32 {
        self.step_seconds * self.points
    }
}
