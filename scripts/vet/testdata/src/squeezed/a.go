package squeezed

type spec struct{ labels map[string]string }

func examples(s *spec, list []int, open func() (int, error), isLast bool) (err error) {
	if n, err := open(); err != nil || n > 0 {
		return err
	}
	if s.labels["a"] = "b"; len(s.labels) > 1 {
		return nil
	}
	if list = append(list, 1); isLast { // want "does not use"
		return nil
	} else if s.labels = nil; err == nil { // want "does not use"
		return nil
	}
	if delete(s.labels, "a"); len(s.labels) == 0 { // want "does not use"
		return nil
	}
	return nil
}
