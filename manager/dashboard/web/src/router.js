// Addresses of pages, in the form `#/SECTION/NAME/TAB/TASK`.

/** @param {string[]} segments */
export function href(...segments) {
  return `#/${segments.map(encodeURIComponent).join("/")}`;
}

/**
 * Links a standalone container by its ID, because its name is unique only on its node.
 * @param {api.Service} service
 * @param {string[]} rest
 */
export function serviceHref(service, ...rest) {
  return href("services", service.spec.own ? service.id : service.spec.name, ...rest);
}

/** Returns the segments of the current address. A malformed one matches no page. */
export function currentPath() {
  try {
    return location.hash.slice(2).split("/").map(decodeURIComponent);
  } catch {
    return [location.hash];
  }
}
