package p2p

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	ma "github.com/multiformats/go-multiaddr"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/whole"
)

const (
	peersFile    = "peers.json"
	peersVersion = 1
	// maxPeersFile is several times the size of maxBook peers.
	maxPeersFile = 1 << 20
)

type peersJSON struct {
	Version int        `json:"version"`
	Network string     `json:"network"`
	Peers   []peerJSON `json:"peers"`
}

type peerJSON struct {
	ID    peer.ID   `json:"id"`
	Addrs []string  `json:"addrs"`
	Seen  time.Time `json:"seen"`
}

// exportPeers returns the peers to save, most recently seen first.
func (b *addressBook) exportPeers(now time.Time) []peerJSON {
	var met []*bookEntry
	for _, e := range b.entries {
		if e.met && len(e.addrs) > 0 {
			if e.connected {
				e.seen = now
			}
			met = append(met, e)
		}
	}
	slices.SortFunc(met, func(x, y *bookEntry) int { return -cmpWorth(x, y) })
	out := make([]peerJSON, 0, len(met))
	for _, e := range met {
		out = append(out, peerJSON{ID: e.id, Addrs: lists.Map(e.addrs, ma.Multiaddr.String), Seen: e.seen.UTC().Truncate(time.Second)})
	}
	return out
}

func (b *addressBook) importPeers(peers []peerJSON) error {
	var errs []error
	for i, p := range peers {
		if i == maxBook {
			errs = append(errs, fmt.Errorf("more than %d peers", maxBook))
			break
		}
		pi := peer.AddrInfo{ID: p.ID}
		for _, s := range p.Addrs[:min(len(p.Addrs), maxAddrs)] {
			a, err := ma.NewMultiaddr(s)
			if err != nil {
				errs = append(errs, fmt.Errorf("address of %s: %w", p.ID, err))
				continue
			}
			pi.Addrs = append(pi.Addrs, a)
		}
		if len(pi.Addrs) == 0 || p.ID.Validate() != nil {
			continue
		}
		if e := b.addPeer(pi); e != nil {
			e.met, e.seen = true, p.Seen
		}
	}
	return errors.Join(errs...)
}

// loadPeers reads peers.json. It returns nil if the file is absent or from another network.
func loadPeers(dir, network string) ([]peerJSON, error) {
	f, err := os.Open(filepath.Join(dir, peersFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("load remembered peers: %w", err)
	}
	defer f.Close()
	raw, err := io.ReadAll(io.LimitReader(f, maxPeersFile+1))
	if err != nil {
		return nil, fmt.Errorf("load remembered peers: %w", err)
	}
	if len(raw) > maxPeersFile {
		return nil, fmt.Errorf("load remembered peers: %s: %w", f.Name(), ErrTooLarge)
	}
	var j peersJSON
	if err := json.Unmarshal(raw, &j); err != nil {
		return nil, fmt.Errorf("load remembered peers: %s: %w", f.Name(), err)
	}
	if j.Version != peersVersion || j.Network != network {
		return nil, nil
	}
	return j.Peers, nil
}

// savePeers replaces the file atomically.
func savePeers(dir, network string, peers []peerJSON) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("save remembered peers: %w", err)
		}
	}()
	raw, err := json.MarshalIndent(peersJSON{Version: peersVersion, Network: network, Peers: peers}, "", "\t")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return whole.Write(filepath.Join(dir, peersFile), append(raw, '\n'), 0o600)
}
