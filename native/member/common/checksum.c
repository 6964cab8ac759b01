/* Computes libdqlite's checksums eight bytes at a time, or 64 with carry-less multiplication.
 *
 * libdqlite does it byte by byte. Those of a transaction of 50 MB took 0.1 s, in which a leader can do nothing else, and
 * the other members began to elect a new one. Each page that comes from the disk has one, too.
 */
#include "engine.h"
#include "member.h"

#ifdef __x86_64__
#include <tmmintrin.h>
#include <wmmintrin.h>
#endif

enum { POLYNOMIAL = 0x04c11db7 };

/* parts[n][b]: the checksum of byte b with n zero bytes after it. */
static unsigned parts[8][256];

__attribute__((constructor)) static void fill_tables(void)
{
	for (unsigned byte = 0; byte < 256; byte++) {
		unsigned sum = byte << 24;
		for (int bit = 0; bit < 8; bit++) {
			sum = sum << 1 ^ (sum >> 31 ? POLYNOMIAL : 0);
		}
		parts[0][byte] = sum;
	}
	for (int zeros = 1; zeros < 8; zeros++) {
		for (unsigned byte = 0; byte < 256; byte++) {
			unsigned sum = parts[zeros - 1][byte];
			parts[zeros][byte] = sum << 8 ^ parts[0][sum >> 24];
		}
	}
}

#ifdef __x86_64__
enum { BLOCK = 4 * sizeof(__m128i) };

/* Reduce some blocks to one that has the same checksum, beginning with 0. */
__attribute__((target("pclmul,ssse3"))) static void fold(const unsigned char *at, size_t blocks, unsigned sum, __m128i *out)
{
	const __m128i mirror = _mm_set_epi8(0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15);
	const __m128i powers = _mm_set_epi64x(0x8833794c, 0xe6228b11); /* x^576 and x^512, modulo the polynomial */
	__m128i x[4] = { _mm_set_epi32((int)sum, 0, 0, 0) };
	for (size_t block = 0; block < blocks; block++) {
#pragma GCC unroll 4
		for (int i = 0; i < 4; i++) {
			if (block > 0) {
				x[i] = _mm_clmulepi64_si128(x[i], powers, 0x11) ^ _mm_clmulepi64_si128(x[i], powers, 0);
			}
			x[i] ^= _mm_shuffle_epi8(_mm_loadu_si128((const __m128i *)(at + block * BLOCK) + i), mirror);
		}
	}
	for (int i = 0; i < 4; i++) {
		out[i] = _mm_shuffle_epi8(x[i], mirror);
	}
}
#endif

unsigned __wrap_byteCrc32(const void *data, size_t size, unsigned sum)
{
	const unsigned char *at = data;
#ifdef __x86_64__
	if (size >= 4 * BLOCK && __builtin_cpu_supports("pclmul")) {
		__m128i folded[4];
		fold(at, size / BLOCK, sum, folded);
		sum = __wrap_byteCrc32(folded, BLOCK, 0);
		at += size - size % BLOCK;
		size %= BLOCK;
	}
#endif
	for (; size >= 8; size -= 8, at += 8) {
		sum = parts[7][at[0] ^ sum >> 24] ^ parts[6][at[1] ^ (sum >> 16 & 255)] ^
		      parts[5][at[2] ^ (sum >> 8 & 255)] ^ parts[4][at[3] ^ (sum & 255)] ^ parts[3][at[4]] ^
		      parts[2][at[5]] ^ parts[1][at[6]] ^ parts[0][at[7]];
	}
	for (; size > 0; size--, at++) {
		sum = sum << 8 ^ parts[0][sum >> 24 ^ *at];
	}
	return sum;
}

unsigned member_checksum(const char *data, size_t size)
{
	return __wrap_byteCrc32(data, size, 0);
}
