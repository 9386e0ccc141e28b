package main

import (
	"errors"
	"io"
	"net"
	"net/http"
	"sync/atomic"

	"github.com/miekg/dns"
)

// standIns are what a cluster's agents call: a DNS recursor, and the targets of health checks.
type standIns struct {
	recursor net.PacketConn
	web, tcp net.Listener
	checked  atomic.Int64
}

func (s *standIns) start() error {
	var errs [3]error
	s.recursor, errs[0] = net.ListenPacket("udp", "127.0.0.1:0")
	s.web, errs[1] = net.Listen("tcp", "127.0.0.1:0")
	s.tcp, errs[2] = net.Listen("tcp", "127.0.0.1:0")
	if err := errors.Join(errs[:]...); err != nil {
		return err
	}
	go dns.ActivateAndServe(nil, s.recursor, dns.HandlerFunc(recurse))
	go http.Serve(s.web, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		s.checked.Add(1)
		io.WriteString(w, `{"status":"UP"}`)
	}))
	go func() {
		for {
			conn, err := s.tcp.Accept()
			if err != nil {
				return
			}
			s.checked.Add(1)
			conn.Close()
		}
	}()
	return nil
}

// recurse answers each question with one address.
func recurse(w dns.ResponseWriter, question *dns.Msg) {
	answer := new(dns.Msg).SetReply(question)
	header := dns.RR_Header{Name: question.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET}
	answer.RecursionAvailable, answer.Answer = true, []dns.RR{&dns.A{Hdr: header, A: net.IPv4(127, 9, 9, 9)}}
	w.WriteMsg(answer)
}

func (s *standIns) stop() {
	for _, socket := range []io.Closer{s.recursor, s.web, s.tcp} {
		if socket != nil {
			socket.Close()
		}
	}
}
