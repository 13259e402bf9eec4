package crdt

import (
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// View returns the merged state. Its cost is proportional to the changes since the last call.
func (s *State) View() *View {
	if s.view != nil && !s.dirty {
		return s.view
	}
	for key := range s.dirtyNode { // any order: entries are independent
		s.buildNode(key)
	}
	s.markVouchedInstances()
	for id := range s.dirtyInst { // any order: entries are independent
		s.buildInst(id)
	}
	s.version++
	s.members.shared = true
	mv := s.members.memberView
	v := &View{
		network: s.network, root: s.root, version: s.version,
		insts: s.insts.snapshot(), nodes: s.nodeViews.snapshot(), deleted: s.deleted.snapshot(), members: &mv, devices: s.devices,
		vouchers: s.vouchers.snapshot(), publications: s.publications.snapshot(), sealed: s.sealed.snapshot(), records: s.records.snapshot(),
	}
	if s.view != nil && !s.dirtyNodes {
		v.listed = s.view.listed
	} else {
		v.listed = &nodeList{from: v.nodes}
	}
	if s.view != nil && !s.dirtyBases { // every revocation sets dirtyBases
		v.bases, v.removedCopies = s.view.bases, s.view.removedCopies
	} else {
		v.bases, v.removedCopies = s.buildBases(), s.listRemovedCopies()
	}
	s.dirtyInst, s.dirtyNode = resetSet(s.dirtyInst), resetSet(s.dirtyNode)
	s.dirty, s.dirtyBases, s.dirtyNodes = false, false, false
	s.view = v
	return v
}

// resetSet empties m. It replaces a large map, because ranging over a map costs its peak size.
func resetSet[K comparable](m map[K]struct{}) map[K]struct{} {
	if len(m) > 64 {
		return map[K]struct{}{}
	}
	clear(m)
	return m
}

func (s *State) buildNode(key stmt.Key) {
	nv := &nodeView{}
	old, _ := s.nodeViews.get(key)
	operator, full := s.members.operator[key], s.claimRoom(key) <= 0
	switch n := s.nodes.get(key); {
	case n == nil:
	case old != nil && old.published == n.node && old.node.Operator == operator && old.node.Full == full:
		nv.published, nv.node = old.published, old.node
	default:
		c := *n.node
		c.Operator, c.Full = operator, full
		nv.published, nv.node = n.node, &c
	}
	if old == nil && nv.node != nil || old != nil && old.node != nv.node {
		s.dirtyNodes = true
	}
	nv.claims = lists.Filter(s.byNode.get(key), func(c *claimReg) bool { return !c.gone })
	if nv.node == nil && nv.claims == nil {
		s.nodeViews.delete(key)
		return
	}
	s.nodeViews.set(key, nv)
}

func (s *State) buildInst(id appspec.DocID) {
	iv := &instView{}
	if d := s.docs.get(id); d != nil {
		if s.liveDoc(id) != nil {
			iv.spec = s.buildSpec(d)
		}
		d.decodedRoot = nil
	}
	s.members.applyOwnersFence(iv.spec)
	s.applyLifetime(id, iv.spec)
	iv.setClaims(s.byDoc.get(id))
	if iv.spec != nil {
		iv.spec.Vouches, iv.spec.OwnerIsPublic = s.vouchesFor(iv.spec), s.members.budget[iv.spec.Owner] > 0
		iv.dropUnprovenKeys()
		iv.secrets, iv.formerSecrets = s.secretsOf(id, iv.spec)
		iv.setCopies(s.byDoc.get(id))
	}
	var text string
	if d := s.docs.get(id); d != nil {
		text = d.text
	} else {
		text = id.String()
	}
	if iv.spec == nil && iv.claims == nil {
		s.insts.delete(text)
		return
	}
	s.insts.set(text, iv)
}

// setClaims decodes the claims that count for the instance. The list has no spare
// capacity, because a Claim is large and a View keeps all of them.
func (iv *instView) setClaims(held claimList) {
	live := make(claimList, 0, appspec.MaxReplicas) // on the stack
	for _, c := range held {
		if !c.gone && (iv.spec == nil || iv.spec.Owner == c.key.owner) {
			live = append(live, c)
		}
	}
	if len(live) == 0 {
		return
	}
	iv.claims = make([]Claim, 0, len(live))
	for _, c := range live {
		iv.claims = append(iv.claims, iv.shareInstanceID(c.toClaim()))
	}
	slices.SortFunc(iv.claims, compareClaims)
}

// shareInstanceID makes all claims on an instance share one ID string, to save memory.
func (iv *instView) shareInstanceID(c Claim) Claim {
	if len(iv.claims) > 0 {
		c.Instance = iv.claims[0].Instance
	}
	if iv.spec != nil {
		c.Instance = iv.spec.ID
	}
	return c
}

// liveDoc returns the document of a live instance, or nil.
func (s *State) liveDoc(id appspec.DocID) *document {
	d := s.docs.get(id)
	if d == nil || s.members.isEnded(d.owner) {
		return nil
	}
	if o := s.owners[d.owner]; o == nil || !o.live[id] {
		return nil
	}
	return d
}

// buildSpec returns nil if the engine cannot read the document. That is a local fault, and must not
// affect other instances.
func (s *State) buildSpec(d *document) *appspec.Spec {
	spec := d.decodedRoot // buildInst then clears it, because the View owns it
	if spec == nil || len(d.order) > 1 || len(d.rivals) > 0 {
		vals, err := s.effectiveValues(d)
		if err != nil {
			return nil
		}
		spec = &appspec.Spec{}
		spec.SetValues(vals)
	}
	if d.mergeFallback(d.fillMetadata(spec)) != nil {
		return nil
	}
	return spec
}

// fillMetadata sets the fields of spec that are not values of the document.
func (d *document) fillMetadata(spec *appspec.Spec) *appspec.Spec {
	spec.ID, spec.Owner, spec.Frozen, spec.Epoch, spec.Delegates = d.text, d.owner, d.proof != nil, d.epoch, d.listDelegates()
	spec.Generation += uint64(len(d.order) - 1)
	spec.ChangedBy, spec.Turns = d.order[len(d.order)-1].author, d.sumTurns()
	return spec
}
