package mesh

import (
	"context"
	"errors"
	"net/netip"

	"github.com/formthefog/formation/wg/kernel"
)

// kernelStation names the host's own station. No guest's name contains a space.
const kernelStation = "this machine"

// openKernelDevice opens a kernel WireGuard device. It cannot share the socket with QUIC, so it is
// a station behind the port, like a guest.
func (m *Mesh) openKernelDevice() (*hostDevice, error) {
	name, err := freeInterfaceName()
	if err != nil {
		return nil, err
	}
	// The device has the public port in its own network namespace, so wg shows that port.
	dev, err := kernel.OpenNamespaced(kernel.Config{Name: name, Key: m.key, Port: int(m.socket.Port()), Mark: m.meshMark()})
	if err != nil {
		return nil, err
	}
	return &hostDevice{
		Device: dev, kind: "the kernel's WireGuard", name: name, setAddresses: dev.Own, ended: dev.Done(), deliver: dev.Deliver,
		serve: func(ctx context.Context) error {
			return dev.Run(ctx, func(b []byte, to netip.AddrPort) { m.carrier.Send(kernelStation, b, to) })
		},
		close: func() {
			if err := dev.Close(); err != nil {
				m.log.Warn("mesh: cannot close the interface", "interface", name, "err", err)
			}
		},
	}, nil
}

// meshMark returns the mark by which this node recognises its own interfaces.
func (m *Mesh) meshMark() string { return m.cfg.Identity.NodeKey().String() }

// removeStaleInterfaces removes the kernel interfaces that a killed earlier run left behind.
func (m *Mesh) removeStaleInterfaces() {
	names, err := kernel.Sweep(m.meshMark())
	for _, name := range names {
		m.cfg.Logger.Info("mesh: removed the interface of an earlier run", "interface", name)
	}
	if err != nil {
		m.cfg.Logger.Warn("mesh: cannot remove the interfaces of an earlier run", "err", err)
	}
}

func isKernelUnsupported(err error) bool {
	return errors.Is(err, kernel.ErrUnsupported) || errors.Is(err, kernel.ErrNoFilter)
}
