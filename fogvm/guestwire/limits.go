package guestwire

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/netip"
	"strings"
	"time"
)

// Limits of the host↔guest protocol. Both ends enforce them.
const (
	// Version of the protocol spoken after the preamble.
	Version = 1
	// PortName is the virtio-serial port of the control channel.
	PortName = "org.formation.agent"
	// MaxConfigBytes bounds one encoded Config and any control message.
	MaxConfigBytes = 1 << 20
	// MaxFrame bounds the payload of one exec or log frame.
	MaxFrame = 32 << 10
	// MaxLowers is the number of squashfs layers a guest can stack.
	MaxLowers = 64
	// LogBufferBytes of entrypoint output are kept in the guest for the host.
	LogBufferBytes = 256 << 10
	// StatusInterval is the longest silence of a live agent.
	StatusInterval = 10 * time.Second
	// ModuleList is a file in the base's modules cpio: one .ko path per line, in load order.
	ModuleList = "/lib/modules/load"
)

// Addresses of the user-mode network. All guests use the same, as each shim has its own network.
const (
	Address = "192.168.127.2"
	Gateway = "192.168.127.1"
	Subnet  = "192.168.127.0/24"

	// Address6 is a private address, so programs prefer IPv4 for a name that has both.
	Address6 = "fd66:6f72:6d00:127::2"
	// Gateway6 answers no neighbour discovery. Its card is GatewayMAC.
	Gateway6   = "fe80::1"
	GatewayMAC = "5a:94:ef:e4:0c:dd"
)

// NAT64 has the addresses by which a network without IPv4 reaches IPv4 servers (RFC 6052).
var NAT64 = netip.MustParsePrefix("64:ff9b::/96")

// Internet6 has the public IPv6 addresses, and so none of a mesh.
var Internet6 = []netip.Prefix{netip.MustParsePrefix("2000::/3"), NAT64}

// MTU is that of the user-mode network. A socket NIC has no offloads, and large frames save the same
// work. No such frame leaves the host, whose own sockets carry the payload.
//
// A frame and its length fill at most 32 KiB, which Linux writes to a unix socket whole or not at all.
// If a VM pauses after half a frame, QEMU drops the rest, and then garbles the stream or aborts.
const MTU = 32<<10 - 18

// DiskSerial is the virtio-blk serial of the writable disk.
const DiskSerial = "disk"

// TreesSerial is the virtio-blk serial of a confidential guest's disk with the dm-verity trees of all its layers.
const TreesSerial = "trees"

// VolumesSerial is the virtio-blk serial of the volume disk.
const VolumesSerial = "volumes"

// LayerSerialPrefix begins the serial of each layer.
const LayerSerialPrefix = "layer"

// LayerSerial returns the virtio-blk serial of layer i, where 0 is the topmost. See LayerSerialOf.
func LayerSerial(i int) string { return fmt.Sprintf(LayerSerialPrefix+"%02d", i) }

// LayerSerialOf returns LayerSerial(i) followed by a hash of the layer's file name, so that a guest
// notices when it boots from new layers. The result has 20 characters, the limit of virtio-blk.
func LayerSerialOf(i int, name string) string { return LayerSerial(i) + "." + hashLayerName(name) }

func hashLayerName(name string) string {
	sum := sha256.Sum256([]byte(name))
	return hex.EncodeToString(sum[:6])
}

// ToolboxSerialOf is LayerSerialOf for a layer of the base that is mounted beside a container image.
func ToolboxSerialOf(i int, name string) string {
	return strings.Replace(LayerSerialOf(i, name), ".", ToolboxMark, 1)
}

// ToolboxMark occurs in the serials from ToolboxSerialOf, and in no others.
const ToolboxMark = "_"

// DiskHome is the mount point of the writable disk. Its folder "upper" has the changes to the root.
const DiskHome = DisksHome + "/disk"

// DisksHome has the mount points of a guest's disks. Scripts that were written for containers empty /run, or change its
// owner, so it lies elsewhere. Docker and Podman search /dev for devices, but skip folders of this name. Commands from outside use
// the links in /run/formation, where the agent of a confidential pack may have the disks themselves.
const DisksHome = "/dev/.formation/.lxc"

// InitVariable is a kernel parameter that process 1 receives as an environment variable. The value
// InitSystemd makes systemd process 1.
const InitVariable = "FORMATION_INIT"

// SpareSSHPort is where the guest of a container image always serves SSH. It serves port 22
// too, unless the image exposes that port itself.
const SpareSSHPort = 65022
