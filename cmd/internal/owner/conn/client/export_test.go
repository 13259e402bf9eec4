package client

const (
	EventsSilence = eventsSilence
	StatusSilence = statusSilence
	MaxStreams    = maxStreams
)

func (s *Store) IsOpen() bool { return s.open.Load() != nil }
