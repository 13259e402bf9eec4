package guestnet

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strconv"

	"github.com/vishvananda/netlink"

	"github.com/formthefog/formation/fogvm/guestwire/bridgelease"
)

// Bridge is a network bridge of the operator. It gives guests a second NIC, and so an address in
// the operator's own network. Their first NIC is unaffected.
type Bridge struct {
	Name string
	// Node makes the guests' MAC addresses differ from those of other nodes on the network.
	Node string
	// Mesh is the prefix of the mesh's IPv4 addresses; zero: there is none.
	Mesh netip.Prefix
	// Serves reports whether the VMs of a VM.OwnerKey join the bridge. It applies at launch.
	Serves func(owner string) bool
}

// BridgeError explains why guests cannot use a bridge, and what to do about it.
type BridgeError struct{ Problem, Hint string }

func (e *BridgeError) Error() string { return e.Problem }

// Check returns a *BridgeError if guests cannot use the bridge. As a test it creates a NIC with all
// its rules, and removes it again.
func (b *Bridge) Check() error {
	link, err := netlink.LinkByName(b.Name)
	switch {
	case errors.As(err, new(netlink.LinkNotFoundError)):
		return &BridgeError{
			fmt.Sprintf("this machine has no bridge %s", b.Name),
			"use --bridge to choose an existing bridge, or create this one: sudo " + bridgeScript() + " " + b.Name + " --fix",
		}
	case err != nil:
		return fmt.Errorf("find bridge %s: %w", b.Name, err)
	case link.Type() != "bridge":
		return &BridgeError{b.Name + " is not a bridge", "use --bridge to choose a bridge; ip link show type bridge lists them"}
	case link.Attrs().Flags&net.FlagUp == 0:
		return &BridgeError{"the bridge " + b.Name + " is down", "sudo ip link set " + b.Name + " up"}
	}
	addresses, err := netlink.AddrList(link, netlink.FAMILY_V4)
	if err != nil {
		return fmt.Errorf("addresses of %s: %w", b.Name, err)
	}
	for _, a := range addresses {
		ip, _ := netip.AddrFromSlice(a.IP.To4())
		bits, _ := a.Mask.Size()
		if err := bridgelease.CheckNetwork(netip.PrefixFrom(ip, bits), b.Mesh); err != nil {
			return &BridgeError{
				fmt.Sprintf("guests cannot use the bridge %s: %v", b.Name, err), "give the bridge another network, or use --bridge to choose another bridge",
			}
		}
	}
	if _, err := exec.LookPath("nft"); err != nil {
		return &BridgeError{"nft is not installed; formd needs it to filter the traffic of guests on a bridge", "sudo apt-get install nftables"}
	}
	err = b.cardNamed("check " + strconv.Itoa(os.Getpid())).tryOpen()
	switch {
	case errors.Is(err, fs.ErrPermission), errors.Is(err, fs.ErrNotExist):
		return &BridgeError{fmt.Sprintf("formd may not create network cards on %s: %v", b.Name, err),
			"run formd as root, in a container with --network host --device /dev/net/tun --cap-add NET_ADMIN --cap-add NET_RAW; or omit --vm-net bridge"}
	case err != nil:
		return &BridgeError{
			fmt.Sprintf("cannot create a network card on %s: %v", b.Name, err), "sudo " + bridgeScript() + " " + b.Name + " shows what the bridge lacks",
		}
	}
	return nil
}

// tryOpen sets the card up as for a guest, and removes it again.
func (c *Card) tryOpen() error {
	card, err := c.Open(nil, nil)
	if err != nil {
		return err
	}
	packets, err := card.CaptureDHCP()
	if err == nil {
		err = packets.Close()
	}
	return errors.Join(err, card.Close())
}

func bridgeScript() string {
	const name = "validate_network_config.sh"
	if _, err := os.Stat("/usr/lib/formation/" + name); err == nil {
		return "/usr/lib/formation/" + name
	}
	return "scripts/" + name
}

// CardFor returns a VM's card, or nil if the VM does not join the bridge. b may be nil.
func CardFor(b *Bridge, id, owner string) *Card {
	if b == nil || !b.Serves(owner) {
		return nil
	}
	return b.cardNamed(id)
}

func (b *Bridge) cardNamed(id string) *Card {
	sum := sha256.Sum256([]byte("formation bridge card\x00" + b.Node + "\x00" + id))
	return &Card{Bridge: b.Name, Number: hex.EncodeToString(sum[:5]), Mesh: b.Mesh}
}
