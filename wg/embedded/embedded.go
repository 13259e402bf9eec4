// Package embedded runs WireGuard in this process. It uses wireguard-go over a kernel TUN
// interface, or over a user-space network stack that needs no privileges.
//
// Guarantees: a [Device] is configured by differences and keeps the sessions of unchanged peers.
// Over a TUN it serves the standard control socket, so `wg show` and wgctrl see it. [Device.Close]
// returns only after all of the device's goroutines have stopped.
//
// Not guaranteed: that datagrams arrive. That depends on the Bind.
package embedded

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/wg"
)

// Device implements [wg.Device]. It is safe for concurrent use.
type Device struct {
	dev  *device.Device
	name string
}

// Config configures a [Device].
type Config struct {
	TUN  tun.Device // Open takes ownership, even if it fails
	Bind conn.Bind  // transports the datagrams
	Key  wg.Key     // private
	Port int        // for the Bind; 0: any
	Log  *slog.Logger
}

// Open starts a device without peers.
func Open(cfg Config) (*Device, error) {
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	name, err := cfg.TUN.Name()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("wg: TUN device: %w", err), cfg.TUN.Close())
	}
	log := cfg.Log.With("device", name)
	d := &Device{name: name}
	d.dev = device.NewDevice(cfg.TUN, cfg.Bind, &device.Logger{
		Verbosef: device.DiscardLogf,
		// Unreachable peers are reported here too, and are not errors of the device.
		Errorf: func(format string, args ...any) { log.Debug("wireguard: " + fmt.Sprintf(format, args...)) },
	})
	err = d.dev.IpcSet(fmt.Sprintf("private_key=%x\nlisten_port=%d\n", cfg.Key[:], cfg.Port))
	if err == nil {
		err = d.dev.Up()
	}
	if err != nil {
		d.dev.Close()
		return nil, fmt.Errorf("wg: start device %s: %w", name, err)
	}
	return d, nil
}

// Name returns the name of the interface.
func (d *Device) Name() string { return d.name }

// Configure implements [wg.Device].
func (d *Device) Configure(changes []wgtypes.PeerConfig) error {
	if err := d.dev.IpcSet(encodeChanges(changes)); err != nil {
		return fmt.Errorf("wg: configure %s: %w", d.name, err)
	}
	return nil
}

// Peers implements [wg.Device].
func (d *Device) Peers() ([]wg.Status, error) {
	text, err := d.dev.IpcGet()
	if err != nil {
		return nil, fmt.Errorf("wg: read %s: %w", d.name, err)
	}
	peers, err := decodePeers(text)
	if err != nil {
		return nil, fmt.Errorf("wg: read %s: %w", d.name, err)
	}
	return peers, nil
}

// SetKey changes the device's private key. All sessions end, and restart with the next datagram. A
// peer is unreachable until it learns the new public key.
func (d *Device) SetKey(key wg.Key) error {
	if err := d.dev.IpcSet(fmt.Sprintf("private_key=%x\n", key[:])); err != nil {
		return fmt.Errorf("wg: set key of %s: %w", d.name, err)
	}
	return nil
}

// Done returns a channel that is closed when the device stops, through Close or for example because
// its TUN interface was deleted.
func (d *Device) Done() <-chan struct{} { return d.dev.Wait() }

// Close closes the device, its TUN interface and its Bind.
func (d *Device) Close() { d.dev.Close() }
