package network

import (
	"context"
	"log/slog"
	"time"
)

// connLinesPerSecond is how many lines about connections are shown in each second.
const connLinesPerSecond = 20

// tellConn writes a line about a connection. Lines at debug are never left out.
func (s *Server) tellConn(level slog.Level, message string, args ...any) {
	if level > slog.LevelDebug {
		ok, suppressed := s.lines.Allow(time.Now(), connLinesPerSecond)
		if !ok {
			return
		}
		if suppressed > 0 {
			args = append(args, "suppressed", suppressed)
		}
	}
	s.log.Log(context.Background(), level, message, args...)
}
