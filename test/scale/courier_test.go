//go:build linux && scale

package scale

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

const (
	// maxUnconfirmed is how many messages a courier sends before it waits for the server. memberlist queues 1,024.
	maxUnconfirmed = 512
	// firstCourierSeq is above the numbers that memberlist gives its own pings.
	firstCourierSeq = 1 << 31
	// probeEvery is how often a member of a real pool gets a ping, whatever the size of the pool is.
	probeEvery = time.Second
	// maxBacklog is how many goroutines may wait for a processor while a missing answer counts against a server. With more, the answer
	// may be waiting in this process. In a real pool, the server would refute the suspicion.
	maxBacklog = 500
	// compareAfter is how long after news a courier looks whether the server has lost some of it.
	compareAfter = 10 * time.Second
)

// courier takes news to one server, in real packets from the links of light agents. It also pings the server, and declares it
// failed after the time that Serf takes for that.
type courier struct {
	sim          *simulation
	server, addr string
	wake         chan struct{}
	acks         chan answer
	hurry        atomic.Bool // ping without a pause until the answers carry no news
	seq          uint32
	unanswered   time.Duration // how long pings have waited in vain since the last answer, while this process kept up

	mu    sync.Mutex // guards queue
	queue []letter
}

// letter is a message for a server. It is sent by the agent that it is about, if that one runs.
type letter struct {
	msg   []byte
	about string
}

// answer is the answer to a ping.
type answer struct {
	seq      uint32
	withNews bool
}

func startCourier(sim *simulation, server entry) *courier {
	c := &courier{
		sim: sim, server: server.Name, addr: server.address(), wake: make(chan struct{}, 1), acks: make(chan answer, 64),
		seq: firstCourierSeq,
	}
	go c.run()
	return c
}

func (c *courier) post(letters ...letter) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue = append(c.queue, letters...)
	offer(c.wake, struct{}{})
}

// next returns the letters at the head of the queue.
func (c *courier) next() []letter {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.queue[:min(len(c.queue), maxUnconfirmed)])
}

// confirm removes n letters from the head of the queue, and reports whether it is empty.
func (c *courier) confirm(n int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue = c.queue[n:]
	return len(c.queue) == 0
}

func (c *courier) run() {
	var uncompared time.Time // when the first letter after the last comparison was sent
	for c.sim.ctx.Err() == nil {
		letters, hurries := c.next(), c.hurry.Load()
		for _, l := range letters {
			c.send(l)
		}
		ack, answered := c.ping()
		if !answered {
			if c.unanswered > c.suspicionTime() {
				c.sim.declareFailed(c.server)
			}
			continue
		}
		if len(letters) > 0 && uncompared.IsZero() {
			uncompared = time.Now()
		}
		switch empty := c.confirm(len(letters)); {
		case !empty:
		case hurries && ack.withNews:
		case !uncompared.IsZero() && time.Since(uncompared) > compareAfter, !uncompared.IsZero() && hurries:
			if c.compare() == nil {
				uncompared = time.Time{}
			}
		case hurries:
			c.hurry.Store(false)
		default:
			select {
			case <-c.wake:
			case <-time.After(probeEvery):
			}
		}
	}
}

func (c *courier) send(l letter) {
	if m := c.sim.sender(l.about); m != nil {
		m.send(l.msg, c.addr) // the ping that follows shows a loss
	}
}

// ping reports whether the server answers in time. It has then read all earlier packets.
func (c *courier) ping() (answer, bool) {
	c.seq++
	c.send(letter{msg: encode(msgPing, pingMsg{c.seq, c.server})})
	for timeout := time.After(probeEvery); ; {
		select {
		case ack := <-c.acks:
			c.unanswered = 0
			if ack.seq == c.seq {
				return ack, true
			}
		case <-timeout:
			if runnableGoroutines() <= maxBacklog {
				c.unanswered += probeEvery
			}
			return answer{}, false
		}
	}
}

// suspicionTime is how long memberlist suspects a member that several others cannot reach.
func (c *courier) suspicionTime() time.Duration {
	factor := float64(memberlist.DefaultLANConfig().SuspicionMult) * max(1, math.Log10(float64(c.sim.alive.Load())))
	return time.Duration(factor * float64(probeEvery))
}

// compare gets the server's member list, and posts what the server lacks.
func (c *courier) compare() error {
	m := c.sim.sender("")
	if m == nil {
		return nil
	}
	ours := c.sim.list()
	list, err := m.pull(c.addr)
	if err != nil {
		return err
	}
	c.sim.merge(list)
	theirs := map[string]entry{}
	for _, e := range list {
		theirs[e.Name] = e
	}
	for _, e := range ours {
		old, known := theirs[e.Name]
		lacksMember := !known && e.isUp()
		isBehind := known && e.supersedes(old)
		if lacksMember || isBehind {
			c.post(letter{e.message(), e.Name})
		}
	}
	return nil
}
