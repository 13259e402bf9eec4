package crdt

import "github.com/formthefog/formation/crdt/stmt"

// Revocation returns the raw statement that bars key from being a node, or nil. It is a revocation
// of key by the root or the node's operator, or a revocation of the invite in member, the admission
// that key presents. Anybody who knows the root key can verify it.
func (r *Replica) Revocation(key stmt.Key, member []byte) []byte {
	var invite stmt.Key
	if m, err := stmt.CheckMember(member, r.cfg.Network, r.cfg.Root); err == nil && m.Key == key {
		invite = m.Invite
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	ms := &r.state.members
	for _, k := range []revokeKey{{key, ""}, {key, stmt.RoleNode}} {
		if held, ok := ms.revokes[k]; ok {
			return held.raw
		}
	}
	if held, ok := ms.disowned[key]; ok {
		return held.raw
	}
	if invite.IsZero() {
		return nil
	}
	for _, k := range []revokeKey{{invite, ""}, {invite, stmt.RoleNode}} {
		if held, ok := ms.revokes[k]; ok {
			return held.raw
		}
	}
	return nil
}
