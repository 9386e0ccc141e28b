package gossip

import (
	"reflect"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/memberlist"
)

// This file keeps memberlist from losing news about members (hashicorp/memberlist#324). Its queue tells messages of equal length apart
// by a counter, and resets the counter whenever the queue is empty. It is also empty for a moment while a message is replaced or sent.
// A later message then gets a number that is in use, and overwrites the message that has it. A placeholder that never leaves the
// queue prevents the reset. TestMemberlistLosesAMessage fails when the library is fixed, and this file can go.

// placeholder is a broadcast that is never sent, because it does not fit into a packet.
type placeholder struct{}

var placeholderMessage [packetBudget + 1]byte

func (placeholder) Message() []byte                       { return placeholderMessage[:] }
func (placeholder) Invalidates(memberlist.Broadcast) bool { return false }
func (placeholder) Finished()                             {}

// newsQueue returns memberlist's queue of news about members, which the library does not export. A program that imports this package
// may use a release of memberlist without that field. It gets an unused queue.
func newsQueue(list *memberlist.Memberlist) *memberlist.TransmitLimitedQueue {
	field := reflect.ValueOf(list).Elem().FieldByName("broadcasts")
	if !field.IsValid() || field.Type() != reflect.TypeFor[*memberlist.TransmitLimitedQueue]() {
		return &memberlist.TransmitLimitedQueue{}
	}
	return (*memberlist.TransmitLimitedQueue)(field.UnsafePointer())
}

// queueMetricInterval is how often memberlist would measure its queue.
const queueMetricInterval = 30 * time.Second

// measureNewsQueue reports the length of the queue in place of memberlist, which would count the placeholder.
func (p *Pool) measureNewsQueue() {
	metrics.AddSampleWithLabels([]string{"memberlist", "queue", "broadcasts"}, float32(p.queuedNews()), p.serfSettings.MetricLabels)
}

// queuedNews returns the number of messages about members that this node still has to pass on.
func (p *Pool) queuedNews() int { return max(0, newsQueue(p.serf().Memberlist()).NumQueued()-1) }
