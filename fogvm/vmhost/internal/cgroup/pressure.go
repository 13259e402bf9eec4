package cgroup

import (
	"github.com/formthefog/formation/fogvm/vmhost/internal/pressure"
)

func ReadPressure() (pressure.Host, error) {
	m, err := ReadHostMemory()
	return pressure.Host{Total: int64(m.Total), Available: int64(m.Available), FreeSwap: int64(m.FreeSwap)}, err
}
