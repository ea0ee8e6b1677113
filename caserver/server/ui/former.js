// Derives facts from the sentences of servers that send none, as common/former_sentences does for the commands.

/** An entry of the audit with its Kind and AuthMethod, which it lacks below cluster level 5. */
export function withKind(entry) {
  if (entry.Kind) return entry;
  const [, method] = entry.Permission.match(/^login on (.*)/s) ?? [];
  if (method === 'a host') return { ...entry, Kind: 'HostLogin' };
  if (method !== undefined) return { ...entry, Kind: 'JWTLogin', AuthMethod: method };
  return { ...entry, Kind: entry.Action.startsWith('Begin revocation') ? 'Revocation' : 'Other' };
}
