// The default VitePress theme with the dashboard's colors.

import DefaultTheme from 'vitepress/theme'
import './style.css'

export default DefaultTheme
