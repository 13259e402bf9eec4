package client

const (
	EventsSilence = eventsSilence
	StatusSilence = statusSilence
	MaxStreams    = maxStreams
)

func (c *Client) IsKeyOpen() bool { return c.key != nil }
func (s *Store) IsOpen() bool     { return s.open.Load() != nil }
