//! A wrapper around libjpeg's decompressor for one file. Its functions report libjpeg's errors by unwinding,
//! like a panic.

use std::ffi::{c_char, c_int};
use std::marker::PhantomData;
use std::mem;
use std::panic::resume_unwind;

use mozjpeg_sys::{
    DCTSIZE, J_COLOR_SPACE, jpeg_calc_output_dimensions, jpeg_common_struct, jpeg_component_info,
    jpeg_create_decompress, jpeg_decompress_struct, jpeg_destroy_decompress, jpeg_error_mgr,
    jpeg_mem_src, jpeg_read_header, jpeg_read_raw_data, jpeg_read_scanlines, jpeg_start_decompress,
    jpeg_std_error,
};

use super::colour::{Plane, Planes};

/// libjpeg's `JMSG_LENGTH_MAX`.
const LONGEST_MESSAGE: usize = 200;
/// The maximum number of sample rows per row of MCUs, among the subsamplings that [`Planes`] supports.
const MOST_ROWS: usize = 2 * DCTSIZE;

pub(super) struct Decompress<'a> {
    /// The state and the error manager are boxed because libjpeg keeps pointers to both.
    state: Box<jpeg_decompress_struct>,
    _errors: Box<jpeg_error_mgr>,
    _bytes: PhantomData<&'a [u8]>,
}

impl<'a> Decompress<'a> {
    pub(super) fn open(bytes: &'a [u8]) -> Self {
        // SAFETY: both are plain C structs of integers and pointers, for which all zeros is valid.
        let (mut errors, state) = unsafe { (Box::new(mem::zeroed()), Box::new(mem::zeroed())) };
        // SAFETY: `jpeg_std_error` only fills in the struct.
        unsafe { jpeg_std_error(&mut errors) };
        errors.error_exit = Some(raise);
        errors.emit_message = Some(ignore);
        let mut opened = Self {
            state,
            _errors: errors,
            _bytes: PhantomData,
        };
        opened.state.common.err = &raw mut *opened._errors;
        // SAFETY: the state is zeroed but for the error handler, as libjpeg asks. The bytes outlive
        // this value, and libjpeg only reads them.
        unsafe {
            jpeg_create_decompress(&raw mut *opened.state);
            jpeg_mem_src(&mut opened.state, bytes.as_ptr(), bytes.len() as u64);
            jpeg_read_header(&mut opened.state, 1);
        }
        opened
    }

    pub(super) fn size(&self) -> (u32, u32) {
        (self.state.image_width, self.state.image_height)
    }

    /// Makes libjpeg divide both sides by `divisor`, which is 1, 2, 4 or 8. Returns the resulting size.
    pub(super) fn scale(&mut self, divisor: u32) -> (u32, u32) {
        (self.state.scale_num, self.state.scale_denom) = (1, divisor);
        // This inverse DCT always writes whole blocks, for which a reduced image has no room.
        #[cfg(target_arch = "x86_64")]
        if divisor == 1 {
            super::dct::install(&mut self.state);
        }
        // SAFETY: the header was read.
        unsafe { jpeg_calc_output_dimensions(&mut self.state) };
        (self.state.output_width, self.state.output_height)
    }

    pub(super) fn is_cmyk(&self) -> bool {
        use J_COLOR_SPACE::{JCS_CMYK, JCS_YCCK};
        matches!(self.state.jpeg_color_space, JCS_CMYK | JCS_YCCK)
    }

    pub(super) fn pixels(&mut self, space: J_COLOR_SPACE, channels: usize) -> Vec<u8> {
        self.state.out_color_space = space;
        // SAFETY: the header was read.
        unsafe { jpeg_start_decompress(&mut self.state) };
        let row = channels * self.state.output_width as usize;
        let mut pixels = vec![0; row * self.state.output_height as usize];
        for line in pixels.chunks_exact_mut(row) {
            let mut line = line.as_mut_ptr();
            // SAFETY: decompression has started, and the line has room for every sample.
            unsafe { jpeg_read_scanlines(&mut self.state, &raw mut line, 1) };
        }
        pixels
    }

    /// Decodes the raw YCbCr planes, or returns `None` if [`Planes`] does not support the image.
    pub(super) fn planes(&mut self) -> Option<Planes> {
        if self.state.jpeg_color_space != J_COLOR_SPACE::JCS_YCbCr || self.state.scale_denom != 1 {
            return None;
        }
        // SAFETY: once the header has been read, `comp_info` has `num_components` entries.
        let components = unsafe {
            std::slice::from_raw_parts(self.state.comp_info, self.state.num_components as usize)
        };
        let [luma, blue, red] = components else {
            return None;
        };
        let sampling =
            |component: &jpeg_component_info| (component.h_samp_factor, component.v_samp_factor);
        if sampling(blue) != (1, 1) || sampling(red) != (1, 1) {
            return None;
        }
        let (width, height) = self.size();
        let mut planes = Planes::new(width as usize, height as usize, sampling(luma))?;
        self.read(&mut planes);
        Some(planes)
    }

    fn read(&mut self, planes: &mut Planes) {
        self.state.raw_data_out = 1;
        // SAFETY: the header was read.
        unsafe { jpeg_start_decompress(&mut self.state) };
        let mut places = [&mut planes.luma, &mut planes.blue, &mut planes.red].map(Plane::places);
        while self.state.output_scanline < self.state.output_height {
            let mut rows = [[std::ptr::null_mut(); MOST_ROWS]; 3];
            for (rows, places) in rows.iter_mut().zip(&mut places) {
                for (row, place) in rows.iter_mut().zip(places.next().into_iter().flatten()) {
                    *row = place.as_mut_ptr();
                }
            }
            let mut components = rows.each_mut().map(|rows| rows.as_mut_ptr());
            // SAFETY: raw decompression has started. libjpeg writes one row of MCUs in whole blocks, for
            // which `Planes` has room.
            unsafe {
                jpeg_read_raw_data(&mut self.state, components.as_mut_ptr(), MOST_ROWS as u32)
            };
        }
    }
}

impl Drop for Decompress<'_> {
    fn drop(&mut self) {
        // SAFETY: the state is either initialised, or still zeroed, in which case this does nothing.
        unsafe { jpeg_destroy_decompress(&mut self.state) };
    }
}

/// libjpeg's error handler. It must not return, so it unwinds with the message.
unsafe extern "C-unwind" fn raise(state: &mut jpeg_common_struct) {
    type Format = unsafe extern "C-unwind" fn(&mut jpeg_common_struct, *mut c_char);
    let mut message = [0_u8; LONGEST_MESSAGE];
    // SAFETY: libjpeg keeps the error manager that it was given, in which `jpeg_std_error` set this function.
    // Its C declaration takes a `char *` to `LONGEST_MESSAGE` characters.
    unsafe {
        if let Some(format) = (*state.err).format_message {
            let format: Format = mem::transmute(format);
            format(state, message.as_mut_ptr().cast());
        }
    }
    let text = message.split(|&byte| byte == 0).next().unwrap_or_default();
    // Not `panic!`: this is only a bad file, which the panic hook must not report.
    resume_unwind(Box::new(String::from_utf8_lossy(text).into_owned()));
}

/// libjpeg's warning handler. It ignores warnings, as Pillow does.
unsafe extern "C-unwind" fn ignore(_state: &mut jpeg_common_struct, _level: c_int) {}
