package compose

// refuseSharing refuses data that two services need, because each service has its own VM.
func (t *translator) refuseSharing() {
	for n, s := range t.out.Services {
		for _, m := range s.sourceMounts {
			t.refuseSharedMount(m, t.out.Services[:n])
		}
	}
}

func (t *translator) refuseSharedMount(m sourceMount, others []*Service) {
	for _, other := range others {
		for _, o := range other.sourceMounts {
			if t.sharesData(m, o) {
				t.addFinding(Refusal, m.at, "%s mounts %s too, but two services cannot share data; give each its own, or mount it with :ro in both", other.Name, o.name)
				return
			}
		}
	}
}

// sharesData reports whether two mounts of different services must show the same writes. It looks
// only at paths, never into a folder.
func (t *translator) sharesData(a, b sourceMount) bool {
	outer, inner := a, b
	if len(a.source) > len(b.source) {
		outer, inner = b, a
	}
	switch {
	case !isWithin(inner.source, outer.source) || a.local && a.readOnly && b.readOnly:
		return false
	case inner.source == outer.source || !a.local:
		return true
	}
	// A mount of the whole project brings its sources, and does not aim at the data of other services.
	return !isWithin(t.resolveName("./"), outer.source) && !(inner.file && inner.readOnly)
}
