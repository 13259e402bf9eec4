package guestnet

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// Card is a guest's network card on a bridge. It is saved in the VM's definition.
type Card struct {
	Bridge string       `json:"bridge"`
	Number string       `json:"number"` // ten hexadecimal digits, unique to this guest
	Mesh   netip.Prefix `json:"mesh,omitzero"`
}

// A card has two MAC addresses, the guest's and the tap device's. These are their first bytes.
const (
	guestSide = "02"
	// This one is high, because a bridge adopts the lowest address among its ports.
	hostSide = "fe"
)

func (c *Card) macAddress(side string) string {
	all := side + c.Number
	parts := make([]string, 0, 6)
	for ; all != ""; all = all[2:] {
		parts = append(parts, all[:2])
	}
	return strings.Join(parts, ":")
}

// GuestMAC returns the MAC address that the guest must use.
func (c *Card) GuestMAC() string { return c.macAddress(guestSide) }

// tapName returns the name of the host's tap device, and of the card's nftables tables.
func (c *Card) tapName() string { return "formd" + c.Number }

// OpenCard is a Card whose tap device and rules exist.
type OpenCard struct {
	*Card
	Tap *os.File // the device disappears when its last descriptor closes

	endCapture func() error // nil without CaptureDHCP
}

// Open creates the card and attaches it to the bridge. Its rules let the LAN reach the ports in
// expose, and let the guest connect to the networks in allowed.
func (c *Card) Open(expose []guestwire.Port, allowed []netip.Prefix) (*OpenCard, error) {
	tap, err := openTap(c.tapName())
	if err != nil {
		return nil, err
	}
	out := &OpenCard{Card: c, Tap: tap}
	if err := c.attachToBridge(expose, allowed); err != nil {
		return nil, errors.Join(err, out.Close())
	}
	return out, nil
}

// attachToBridge installs the rules first, so that they apply from the first frame.
func (c *Card) attachToBridge(expose []guestwire.Port, allowed []netip.Prefix) error {
	if err := runNFT(c.rules(expose, allowed)); err != nil {
		return err
	}
	bridge, err := netlink.LinkByName(c.Bridge)
	if err != nil {
		return fmt.Errorf("bridge %s: %w", c.Bridge, err)
	}
	if err := c.makeBridgePort(bridge); err != nil {
		return fmt.Errorf("put %s on %s: %w", c.tapName(), c.Bridge, err)
	}
	return nil
}

// openTap creates a tap device that exists as long as any process has the file open.
func openTap(name string) (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: "/dev/net/tun", Err: err}
	}
	tap := os.NewFile(uintptr(fd), name)
	request, err := unix.NewIfreq(name)
	if err == nil {
		request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("create network card %s: %w", name, err), tap.Close())
	}
	return tap, nil
}

// makeBridgePort adds the tap device to the bridge. MAC learning is off, or the guest could attract
// the traffic of other hosts by using their addresses.
func (c *Card) makeBridgePort(bridge netlink.Link) error {
	tap, err := netlink.LinkByName(c.tapName())
	if err != nil {
		return err
	}
	host, err := net.ParseMAC(c.macAddress(hostSide))
	if err != nil {
		return err
	}
	inside, err := net.ParseMAC(c.GuestMAC())
	if err != nil {
		return err
	}
	for _, step := range []func() error{
		func() error { return netlink.LinkSetHardwareAddr(tap, host) },
		// A port with a smaller MTU would lower the MTU of the whole bridge.
		func() error { return netlink.LinkSetMTU(tap, bridge.Attrs().MTU) },
		func() error { return netlink.LinkSetMaster(tap, bridge) },
		func() error { return netlink.LinkSetIsolated(tap, true) },
		func() error { return netlink.LinkSetLearning(tap, false) },
		func() error { return netlink.LinkSetGuard(tap, true) },
		func() error {
			return netlink.NeighSet(&netlink.Neigh{LinkIndex: tap.Attrs().Index, Family: unix.AF_BRIDGE,
				Flags: netlink.NTF_MASTER, State: netlink.NUD_NOARP, HardwareAddr: inside})
		},
		func() error { return netlink.LinkSetUp(tap) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// Traffic returns the bytes that the guest has received and sent by the card, or zeros once the card is gone.
func (o *OpenCard) Traffic() (received, sent uint64) {
	tap, err := netlink.LinkByName(o.tapName())
	if err != nil || tap.Attrs().Statistics == nil {
		return 0, 0
	}
	return tap.Attrs().Statistics.TxBytes, tap.Attrs().Statistics.RxBytes // as the host sees them
}

// Close removes the tap device and the rules.
func (o *OpenCard) Close() error {
	err := o.Tap.Close()
	if errors.Is(err, os.ErrClosed) {
		err = nil // it was handed to QEMU
	}
	if o.endCapture != nil {
		err, o.endCapture = errors.Join(err, o.endCapture()), nil
	}
	return errors.Join(err, o.RemoveRules())
}

// RemoveRules deletes the card's rules, if they exist.
func (c *Card) RemoveRules() error { return runNFT(c.deleteRulesCommands()) }

// runNFT applies the commands atomically.
func runNFT(commands string) error {
	cmd := exec.Command("nft", "-f", "-")
	cmd.Stdin = strings.NewReader(commands)
	out, err := cmd.CombinedOutput()
	if err != nil {
		why := ""
		for line := range strings.Lines(string(out)) { // the other lines repeat the commands
			if strings.Contains(line, "rror") {
				why = strings.TrimSpace(line)
			}
		}
		return fmt.Errorf("nft: %w: %s", err, why)
	}
	return nil
}
