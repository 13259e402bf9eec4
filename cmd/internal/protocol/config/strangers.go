package config

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

const maxClosedPorts = 32

// ParseClosedPorts parses words of ports with commas between them, or the single word "none". It sorts the ports.
func ParseClosedPorts(words []string) (ports []uint16, err error) {
	if slices.Equal(words, []string{"none"}) {
		return nil, nil
	}
	for _, word := range words {
		for text := range strings.SplitSeq(word, ",") {
			port, err := strconv.ParseUint(strings.TrimSpace(text), 10, 16)
			if err != nil || port == 0 {
				return nil, fmt.Errorf("%q is not a port from 1 to 65535; list ports such as 25,465, or only none", text)
			}
			ports = append(ports, uint16(port))
		}
	}
	slices.Sort(ports)
	if ports = slices.Compact(ports); len(ports) > maxClosedPorts {
		return nil, fmt.Errorf("%d ports; at most %d are allowed", len(ports), maxClosedPorts)
	}
	return ports, nil
}

func (c Config) validateStrangers(bad func(key, format string, args ...any)) {
	speed := func(key string, s, least Size) {
		if s > 0 && s < least || s > 1<<40 {
			bad(key, "%s per second is neither 0 (no limit) nor between %s and 1T", s, least)
		}
	}
	count := func(key string, n, least int) {
		if n != 0 && n < least || n > 10_000_000 {
			bad(key, "%d per second is neither 0 (no limit) nor between %d and 10000000", n, least)
		}
	}
	speed("stranger-send-speed", c.StrangerSendSpeed, 64<<10)
	speed("stranger-receive-speed", c.StrangerReceiveSpeed, 64<<10)
	count("stranger-connections", c.StrangerConnections, 1)
	speed("stranger-disk-speed", c.StrangerDiskSpeed, 4<<20) // with less, a guest cannot boot in time
	count("stranger-disk-ops", c.StrangerDiskOps, 100)
	if _, err := ParseClosedPorts(c.StrangerClosedPorts); err != nil {
		bad("stranger-closed-ports", "%v", err)
	}
}
