//! Checks container names, with Docker's error messages.

use crate::error::ApiError;
use shoal_api::v1;
use shoal_core::request::validate::is_container_name;

/// Returns a valid name without its leading slash.
pub(super) fn check(name: &str) -> Result<&str, ApiError> {
    let bare = name.strip_prefix('/').unwrap_or(name);
    is_container_name(bare).then_some(bare).ok_or_else(|| {
        ApiError::bad_request(format!(
            "Invalid container name ({name:.300}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"
        ))
    })
}

/// Returns a valid new name for a container.
pub(super) fn check_rename<'a>(container: &v1::OwnContainer, name: &'a str) -> Result<&'a str, ApiError> {
    if name.is_empty() {
        return Err(ApiError::bad_request("Neither old nor new names may be empty"));
    }
    let name = check(name)?;
    let spec = container
        .service
        .as_ref()
        .and_then(|service| service.spec.as_ref());
    if spec.is_some_and(|spec| spec.name == name) {
        Err(ApiError::bad_request(
            "Renaming a container with the same name as its current name",
        ))
    } else {
        Ok(name)
    }
}
