package script

import "time"

// Patient returns c with a wait for late output that a busy machine cannot exceed.
func (c Command) Patient() Command {
	c.lateOutputWait = time.Hour
	return c
}
