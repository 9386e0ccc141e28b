package dns

import (
	"encoding/binary"

	"github.com/miekg/dns"
)

// Answers about services are assembled from records that were packed in advance. The owner name of an answer record is
// a compression pointer to the name in the question. The owner name of an additional record points to the target of its
// SRV record (RFC 1035, section 4.1.4). So the size of the message is known before it is written.
//
// A candidate is one record that the answer could have, together with its additional records (records.go). Only SRV
// candidates have additional records: the addresses of the target, and the metadata of the node as TXT records. A set with a
// target that is a host name is not assembled here (see choose). So every target, and the owner name of every additional
// record, ends in recordSet.zone, such as dc1.consul.
//
// The dns library packs all other answers. With the library, a service query that fills an answer of 1232 bytes would
// take almost twice the CPU time.

// packedRR is a record in wire format, without its owner name.
type packedRR []byte

// packRR packs a record. It returns nil if the record is invalid.
func packRR(rr dns.RR) packedRR {
	c := withOwner(rr, ".")
	b := make([]byte, dns.Len(c))
	n, err := dns.PackRR(c, b, 0, nil, false)
	if err != nil {
		return nil
	}
	return b[1:n] // without the owner name "."
}

func packName(name string) []byte {
	b := make([]byte, len(name)+2)
	n, err := dns.PackDomainName(name, b, 0, nil, false)
	if err != nil {
		return nil
	}
	return b[:n]
}

// extra is a group of records for the additional section, all with the same owner name: the addresses of one target, or the
// metadata of one node. Candidates with the same target or node point to the same group.
type extra struct {
	id       int // from 0 to recordSet.extraCount-1
	owner    []byte
	rrs      []packedRR
	size     int // total size of rrs
	unpacked []dns.RR
}

func newExtra(id int, owner string, rrs []dns.RR) *extra {
	e := &extra{id: id, owner: packName(owner), unpacked: rrs}
	for _, rr := range rrs {
		if b := packRR(rr); b != nil {
			e.rrs = append(e.rrs, b)
			e.size += len(b)
		}
	}
	return e
}

// records returns the unpacked records, which must not be changed. e may be nil.
func (e *extra) records() []dns.RR {
	if e == nil {
		return nil
	}
	return e.unpacked
}

// pointerSize is the size of a compressed name, and maxPointer the highest offset in a
// message that it can refer to.
const (
	pointerSize  = 2
	maxPointer   = 0x3fff
	targetOffset = 16 // offset of the target in an SRV record, after the owner name
)

// packedAnswer is an answer that is assembled from packed records. It can lose candidates in two steps. For example, a service
// has 20 eligible candidates, udp_answer_limit lets choose pick 3, and assemble finds that only 2 fit into the message.
type packedAnswer struct {
	set      *recordSet
	eligible int   // number of candidates in set, capped by a_record_limit; with enable_truncate, an answer with fewer gets the TC flag
	picked   []int // indexes into set.candidates, in the order of the answer
}

// bitset is a set of small numbers.
type bitset []uint64

// newBitset returns an empty set for the numbers below n. It uses scratch if that is large enough, which saves an allocation.
func newBitset(n int, scratch []uint64) bitset {
	if need := n/64 + 1; need > len(scratch) {
		return make(bitset, need)
	}
	return scratch
}

// add adds n and reports whether it was new.
func (m bitset) add(n int) bool {
	if m[n/64]&(1<<(n%64)) != 0 {
		return false
	}
	m[n/64] |= 1 << (n % 64)
	return true
}

// assemble writes the answer p, to buf if buf is large enough. writer.plan decides how many candidates the answer has. The
// remaining room goes to their additional records.
func (s *Server) assemble(q *query, p *packedAnswer, buf []byte) ([]byte, error) {
	var nameBuf [256]byte
	n, err := dns.PackDomainName(q.Name, nameBuf[:], 0, nil, false)
	if err != nil {
		return nil, err
	}
	w := writer{compress: !q.settings.DisableCompression, question: nameBuf[:n], sizeLimit: q.maxSize() - q.optSize()}
	count, size := w.plan(p, q.tcp)
	truncated := s.omits(q, count, p.eligible)

	if cap(buf) < size {
		buf = make([]byte, 0, size+q.optSize())
	}
	w.b = buf[:0]
	w.writeHeader(q, truncated, count)
	w.writeAnswers(p, count)
	w.writeAdditional(p, count)
	if opt := q.answerOPT(); opt != nil {
		size := dns.Len(opt)
		w.b = append(w.b, make([]byte, size)...)
		if _, err := dns.PackRR(opt, w.b, len(w.b)-size, nil, false); err != nil {
			return nil, err
		}
		w.arCount++
	}
	binary.BigEndian.PutUint16(w.b[10:], uint16(w.arCount)) // ARCOUNT in the header
	return w.b, nil
}

// writer writes one message.
type writer struct {
	b         []byte
	compress  bool
	question  []byte // name in the question, in wire format
	sizeLimit int    // maximum size of the message without the OPT record
	arCount   int    // number of records written to the additional section so far
}

// answersOffset returns the offset of the first answer record, which follows the header and the question.
func (w *writer) answersOffset() int { return headerSize + len(w.question) + 4 } // 4 bytes for type and class

// ownerSize returns the size of an answer's owner name.
func (w *writer) ownerSize() int {
	if w.compress {
		return pointerSize
	}
	return len(w.question)
}

// zoneOffset returns an offset at which the message has p.set.zone. It is valid only for a set of SRV records: such a record
// ends with its uncompressed target, and the target ends with the zone. So the zone is in the last bytes of the first answer.
func (w *writer) zoneOffset(p *packedAnswer) int {
	firstAnswerEnd := w.answersOffset() + w.ownerSize() + len(p.set.candidates[p.picked[0]].body)
	return firstAnswerEnd - len(p.set.zone)
}

// extraOwnerSize returns the size of an additional record's owner name. The same name is
// in the message at nameOffset.
func (w *writer) extraOwnerSize(p *packedAnswer, name []byte, nameOffset int) int {
	switch {
	case !w.compress:
		return len(name)
	case nameOffset <= maxPointer:
		return pointerSize
	default: // the first labels and a pointer to the zone, as writeOwner writes them
		return len(name) - len(p.set.zone) + pointerSize
	}
}

// plan returns how many of the picked candidates the answer gets, and the size to allocate for the message. Normally a
// candidate is sent only if the address of its target fits, too. The two cases below are the exceptions.
func (w *writer) plan(p *packedAnswer, overTCP bool) (count, size int) {
	count, size = w.measure(p, withAddresses)
	switch {
	case overTCP && count < len(p.picked):
		// The client cannot retry with a larger size, so leave out addresses to fit more candidates.
		return w.measure(p, withoutAddresses)
	case count == 0:
		// Not even one candidate fits with its address, so send one without.
		count, size = w.measure(p, withoutAddresses)
		return min(count, 1), size
	}
	return count, size
}

// targetForm says whether an answer includes the addresses of its targets.
type targetForm int

const (
	withAddresses targetForm = iota
	withoutAddresses
)

// measure returns how many candidates fit, and the size of the message with them.
func (w *writer) measure(p *packedAnswer, targets targetForm) (count, size int) {
	var scratch [4]uint64
	seen := newBitset(p.set.extraCount, scratch[:])
	size = w.answersOffset()
	// The answers come before the additional records, so the offsets of their targets are
	// known.
	offset := size
	for i, index := range p.picked {
		c := &p.set.candidates[index]
		candidateSize := w.ownerSize() + len(c.body)
		if targets == withAddresses && c.addrs != nil && seen.add(c.addrs.id) {
			candidateSize += len(c.addrs.rrs)*w.extraOwnerSize(p, c.addrs.owner, offset+w.ownerSize()+targetOffset) + c.addrs.size
		}
		if size+candidateSize > w.sizeLimit {
			return i, size
		}
		size += candidateSize
		offset += w.ownerSize() + len(c.body)
	}
	return len(p.picked), size
}

func (w *writer) writeHeader(q *query, truncated bool, answers int) {
	flags := byte(bitResponse | bitAuthoritative)
	if truncated {
		flags |= bitTruncated
	}
	if q.msg.RecursionDesired {
		flags |= bitRecursionDesired
	}
	var moreFlags byte
	if len(q.settings.recursors) > 0 {
		moreFlags |= bitRecursionAvailable
	}
	if q.msg.CheckingDisabled {
		moreFlags |= bitCheckingDisabled
	}
	w.b = binary.BigEndian.AppendUint16(w.b, q.msg.Id)
	w.b = append(w.b, flags, moreFlags, 0, 1) // one question
	w.b = binary.BigEndian.AppendUint16(w.b, uint16(answers))
	w.b = append(w.b, 0, 0, 0, 0) // no authority records; assemble sets the number of additional records
	w.b = append(w.b, w.question...)
	w.b = binary.BigEndian.AppendUint16(w.b, q.Qtype)
	w.b = binary.BigEndian.AppendUint16(w.b, q.Qclass)
}

func (w *writer) writeAnswers(p *packedAnswer, count int) {
	for _, index := range p.picked[:count] {
		if w.compress {
			w.b = append(w.b, 0xc0, headerSize) // a pointer to the name in the question
		} else {
			w.b = append(w.b, w.question...)
		}
		w.b = append(w.b, p.set.candidates[index].body...)
	}
}

// writeAdditional writes the additional records of the first count candidates. As in Consul, each SRV record gets an address record, even
// if several have the same target: HAProxy uses an address record for only one instance. If that takes too much room, each target gets
// one. The metadata of the nodes is added only if nothing else is missing.
func (w *writer) writeAdditional(p *packedAnswer, count int) {
	isComplete := count == len(p.picked) && w.writeAllOrNone(p, addressPerRecord)
	if isComplete {
		w.writeAllOrNone(p, nodeMetadata)
	} else {
		w.writeExtras(p, count, addressPerTarget)
	}
}

// writeAllOrNone writes one kind of additional records for all picked candidates. If a part does not fit, it writes nothing.
func (w *writer) writeAllOrNone(p *packedAnswer, kind extraKind) (allFit bool) {
	sizeBefore, countBefore := len(w.b), w.arCount
	if allFit = w.writeExtras(p, len(p.picked), kind); !allFit {
		w.b, w.arCount = w.b[:sizeBefore], countBefore
	}
	return allFit
}

// extraKind selects additional records of the candidates.
type extraKind uint8

const (
	addressPerRecord extraKind = iota // candidate.addrs
	addressPerTarget                  // candidate.addrs, each group once
	nodeMetadata                      // candidate.txt, each group once
)

// writeExtras writes one kind of additional records for the first count candidates. It stops at the first group that does not fit.
func (w *writer) writeExtras(p *packedAnswer, count int, kind extraKind) (allFit bool) {
	var scratch [4]uint64
	seen := newBitset(p.set.extraCount, scratch[:])
	offset := w.answersOffset()
	for _, index := range p.picked[:count] {
		c := &p.set.candidates[index]
		srvTargetAt := offset + w.ownerSize() + targetOffset
		offset += w.ownerSize() + len(c.body)
		e := c.addrs
		if kind == nodeMetadata {
			e = c.txt
		}
		if e == nil || kind != addressPerRecord && !seen.add(e.id) {
			continue
		}
		groupStart := len(w.b)
		ownerAt := srvTargetAt // where the message has the owner name of the group
		if kind == nodeMetadata && !c.txtOnTarget {
			// The owner is the node's name, but the target is an .addr name. The first record of the group spells the owner
			// out, and the other records point to the first.
			ownerAt = groupStart
		}
		for _, rr := range e.rrs {
			w.writeOwner(p, e.owner, ownerAt)
			w.b = append(w.b, rr...)
		}
		if len(w.b) > w.sizeLimit {
			w.b = w.b[:groupStart]
			return false
		}
		w.arCount += len(e.rrs)
	}
	return true
}

// writeOwner writes the owner name of an additional record. nameOffset is the offset of the same
// name in the message; it is the end of the message if the name is not there yet.
func (w *writer) writeOwner(p *packedAnswer, owner []byte, nameOffset int) {
	switch {
	case !w.compress:
		w.b = append(w.b, owner...)
	case nameOffset < len(w.b) && nameOffset <= maxPointer:
		w.b = append(w.b, 0xc0|byte(nameOffset>>8), byte(nameOffset))
	default: // no pointer can reach the whole name, so write its first labels, and point to the zone
		zone := w.zoneOffset(p)
		w.b = append(w.b, owner[:len(owner)-len(p.set.zone)]...)
		w.b = append(w.b, 0xc0|byte(zone>>8), byte(zone))
	}
}
