package carrier

import "github.com/libp2p/go-libp2p/core/peer"

// Deprecated: Use [Carrier.SetHosts].
func (c *Carrier) Hosts(ids []peer.ID) { c.SetHosts(ids) }

// Deprecated: Use [Carrier.SetStations].
func (c *Carrier) Stations(device [32]byte, stations map[string]Station) {
	c.SetStations(device, stations)
}
