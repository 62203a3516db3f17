// Ties the page to the first cluster that it meets. An address can come to lead to another one, as
// when a tunnel is opened anew, and nothing that the user prepared may be sent there.

let pinned = "";

/** Whether a node belongs to the page's cluster. A node that has not joined one has an empty id. */
export function isOwnCluster(id: string): boolean {
  pinned ||= id;
  return id === pinned;
}
