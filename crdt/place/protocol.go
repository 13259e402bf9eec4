package place

import "strconv"

// ProtocolLabel has a protocol number. A node sets it to its own, and runs a spec only if the spec's number is not
// higher. Nodes of protocol 1 take it for an ordinary label that they lack, so they leave such a spec alone.
const ProtocolLabel = "formd.protocol"

// ProtocolIn returns the number in the ProtocolLabel of a node or a spec, or 0 if there is none.
func ProtocolIn(labels map[string]string) int {
	n, err := strconv.ParseUint(labels[ProtocolLabel], 10, 16)
	if err != nil {
		return 0
	}
	return int(n)
}
