package carrier

import (
	"reflect"

	"golang.zx2c4.com/wireguard/conn"
)

// dualBind is wireguard-go's Bind with a separate sender for IPv6. The library reuses one buffer for the addresses of
// both families. After an IPv4 address it replaces only four bytes there, so an IPv6 datagram would go to the wrong host.
type dualBind struct {
	conn.Bind
	sender6 conn.StdNetBind // has the same sockets, and its own buffers
}

// Open must be called only once.
func (d *dualBind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	receivers, port, err := d.Bind.Open(port)
	reflect.ValueOf(&d.sender6).Elem().Set(reflect.ValueOf(d.Bind).Elem()) // its lock is free, and its pools are unused
	return receivers, port, err
}

func (d *dualBind) Send(bufs [][]byte, to conn.Endpoint) error {
	if to.DstIP().Is6() {
		return d.sender6.Send(bufs, to)
	}
	return d.Bind.Send(bufs, to)
}
